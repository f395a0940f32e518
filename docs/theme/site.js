// The copy button of a terminal session copies its commands, without prompts and output.
for (const code of document.querySelectorAll(".language-console code")) {
  const commands = code.textContent.split("\n").filter((line) => line.startsWith("$ "));
  code.dataset.copy = commands.map((line) => line.slice(2)).join("\n");
}
