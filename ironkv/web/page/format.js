// Numbers, sizes and times as text.

const NONE = "–";
const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const rounded = (value) => `${+value.toFixed(value < 100 ? 1 : 0)}`;

export const count = (value) => (value === null || value === undefined ? NONE : whole.format(value));
export const short = (value) => compact.format(value);
export const counted = (number, one, many = `${one}s`) => `${count(number)} ${number === 1 ? one : many}`;
export const percent = (part) => `${rounded(100 * part)}%`;

// Format a share of one CPU core. A silent proxy has none.
export const cpu = (share) => (share === null || share === undefined ? NONE : `${share}%`);

// Format the number of log entries that a node lacks.
export const behind = (lag) => (lag === null ? NONE : counted(lag, "entry", "entries"));

export function size(bytes) {
  if (bytes === null || bytes === undefined) return NONE;
  for (const [unit, name] of [[2 ** 40, "TB"], [2 ** 30, "GB"], [2 ** 20, "MB"], [2 ** 10, "KB"]]) {
    if (bytes >= unit) return `${rounded(bytes / unit)} ${name}`;
  }
  return `${Math.round(bytes)} B`;
}

export function micro(us) {
  if (us >= 1e6) return `${rounded(us / 1e6)} s`;
  if (us >= 1e3) return `${rounded(us / 1e3)} ms`;
  return `${us < 10 ? rounded(us) : Math.round(us)} µs`;
}

// Format a duration with its largest units, at most `parts` of them: "2 h 5 min".
export function duration(seconds, parts = 1) {
  const units = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]];
  const first = units.findIndex(([unit]) => seconds >= unit);
  if (first < 0) return "0 s";
  return units.map(([unit, name], index) => [Math.floor((index > first ? seconds % units[index - 1][0] : seconds) / unit), name])
    .slice(first, first + parts).filter(([number]) => number).map(([number, name]) => `${count(number)} ${name}`).join(" ");
}

const two = (number) => `${number}`.padStart(2, "0");

export function clock(unix, withSeconds = true) {
  const time = new Date(unix * 1000);
  return [time.getHours(), time.getMinutes(), ...(withSeconds ? [time.getSeconds()] : [])].map(two).join(":");
}

// Format a Unix time in the browser's time zone, with its date unless that is today's.
export function moment(unix) {
  const day = (time) => `${time.getFullYear()}-${two(time.getMonth() + 1)}-${two(time.getDate())}`;
  const date = day(new Date(unix * 1000));
  return date === day(new Date()) ? clock(unix) : `${date} ${clock(unix)}`;
}

// Format a percentile of microseconds, from cumulative [upper bound, count] pairs. A histogram knows only the bucket
// of each value, so the result is marked as a bound: a single call of 1.1 s has the median "≤ 1.3 s".
export function percentile(buckets, rank) {
  if (!buckets.length) return NONE;
  const wanted = (buckets.at(-1)[1] * rank) / 100;
  const [wholeMicroseconds] = buckets.find(([, upTo]) => upTo >= wanted);
  return `≤ ${micro(wholeMicroseconds + 1)}`; // a call of 0.9 µs is counted as 0
}
