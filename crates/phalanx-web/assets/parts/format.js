// Formats numbers, times and names for display.

const UNITS = [
  [86_400, "d"],
  [3_600, "h"],
  [60, "min"],
  [1, "s"],
];

/** Formats a duration with its largest units, such as `2 h 5 min`. */
export function duration(ms, units = 2) {
  if (ms === null || ms === undefined) return "";
  let seconds = Math.max(0, Math.round(ms / 1000));
  const parts = [];
  for (const [length, unit] of UNITS) {
    const count = Math.floor(seconds / length);
    if (count) parts.push(`${count} ${unit}`);
    seconds -= count * length;
  }
  return parts.slice(0, units).join(" ") || "0 s";
}

export const ago = (ms) => (ms === null || ms === undefined ? "" : `${duration(ms, 1)} ago`);

/** Formats the time of day, with the date if it is not today. */
export function formatTime(time) {
  const moment = new Date(time);
  const isToday = moment.toDateString() === new Date().toDateString();
  const hours = moment.toLocaleTimeString("en-GB");
  return isToday ? hours : `${moment.toLocaleDateString("en-CA")} ${hours}`;
}

const integerFormat = new Intl.NumberFormat("en-GB", { maximumFractionDigits: 0 });
const decimalFormat = new Intl.NumberFormat("en-GB", { maximumSignificantDigits: 3 });

export const number = (value) => (Math.abs(value) >= 100 ? integerFormat : decimalFormat).format(value);

/** Formats a count with its noun, such as `1 task` or `3 tasks`. */
export const count = (total, noun) => `${integerFormat.format(total)} ${noun}${total === 1 ? "" : "s"}`;

export function bytes(size) {
  if (size === null || size === undefined) return "";
  const power = Math.min(4, Math.floor(Math.log2(Math.max(size, 1)) / 10));
  return `${number(size / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** Shortens a task's name by removing its caller's generation. */
export const shortTask = (task) => task.replace(/@[^#/]*/, "");

/** Formats a program and its arguments as a shell command. */
export function commandLine(program = []) {
  return program.map((argument) => (/^[\w@%+=:,./-]+$/.test(argument) ? argument : `'${argument.replaceAll("'", "'\\''")}'`)).join(" ");
}

/** Formats a job's instance as `JOB#N` or `JOB@WORKER`. `instance` is the name that nodes report, such as `[0]`, `#0` or `worker-1`. */
export function instanceName(job, instance) {
  const name = String(instance).replace(/^[[\]#]+|[[\]#]+$/g, "");
  return `${job}${/^\d+$/.test(name) ? "#" : "@"}${name}`;
}

/** Formats a tag such as `web[0]#2` or `web/#0#2` as `web#0 attempt 2`. Other text is returned unchanged. */
export function attemptName(tag) {
  const match = /^(.*)[[/](.*)#([^#]*)$/.exec(tag);
  return match ? `${instanceName(match[1], match[2])} attempt ${match[3]}` : tag;
}
