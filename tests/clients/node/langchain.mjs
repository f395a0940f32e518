// LangChain.js: a vector store with filters, and a chat history.
import assert from "node:assert/strict";
import { Embeddings } from "@langchain/core/embeddings";
import { RedisChatMessageHistory, RedisVectorStore } from "@langchain/redis";
import { createClient } from "redis4";

const WORDS = ["cat", "dog", "fish"];

/** Counts the words of a text, so that the nearest documents are known in advance. */
class WordCounts extends Embeddings {
  async embedQuery(text) {
    return WORDS.map((word) => text.split(word).length - 1);
  }

  async embedDocuments(texts) {
    return Promise.all(texts.map((text) => this.embedQuery(text)));
  }
}

const client = await createClient({ url: process.argv[2] }).connect();
const store = new RedisVectorStore(new WordCounts({}), { redisClient: client, indexName: "pets" });
await store.addDocuments([
  { pageContent: "a cat", metadata: { home: "a warm house" } },
  { pageContent: "a cat and a dog", metadata: { home: "a sunny garden" } },
]);
// The store numbers its keys by `num_docs` of FT.INFO. With a wrong number, this would replace a document.
await store.addDocuments([{ pageContent: "a fish", metadata: { home: "a cold pond" } }]);
assert.equal((await client.keys("doc:pets:*")).length, 3);

const nearest = await store.similaritySearchWithScore("cat", 3);
assert.deepEqual(
  nearest.map(([document, distance]) => [document.pageContent, distance.toFixed(3)]),
  [["a cat", "0.000"], ["a cat and a dog", "0.293"], ["a fish", "1.000"]],
);
assert.deepEqual(nearest[0][0].metadata, { home: "a warm house" });

const filtered = async (words) => (await store.similaritySearch("cat", 3, words)).map((document) => document.pageContent);
assert.deepEqual(await filtered(["sunny"]), ["a cat and a dog"]);
assert.deepEqual(await filtered(["cold", "warm"]), ["a cat", "a fish"]);

await store.delete({ deleteAll: true });
assert.deepEqual(await client.keys("doc:pets:*"), []);

const history = new RedisChatMessageHistory({ sessionId: "chat", client });
await history.addUserMessage("Hello");
await history.addAIMessage("Hi");
assert.deepEqual((await history.getMessages()).map((message) => message.content), ["Hello", "Hi"]);
await client.quit();
