// Formats amounts for display. Each function takes a number or PostgreSQL's text of one, and shows null as a dash.

const orDash = (format) => (value) => (value === null || value === undefined ? "–" : format(Number(value)));

/** Return a number with three significant digits, or all digits before the point if it has more. */
export const number = orDash((value) =>
  value.toLocaleString("en-US", Math.abs(value) < 100 ? { maximumSignificantDigits: 3 } : { maximumFractionDigits: 0 }),
);

function scaled(units) {
  return orDash((value) => {
    const [size, unit] = units.findLast(([size]) => Math.abs(value) >= size) ?? units[0];
    return `${number(value / size)} ${unit}`;
  });
}

export const bytes = scaled(["B", "KiB", "MiB", "GiB", "TiB"].map((unit, power) => [1024 ** power, unit]));

/** Format milliseconds. */
export const duration = scaled([[1, "ms"], [1000, "s"], [60_000, "min"], [3_600_000, "h"], [86_400_000, "d"]]);

/** Format milliseconds since the Unix epoch as the value of a datetime-local input. */
export const localInput = (ms) => new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 19);

/** Format milliseconds since the Unix epoch in the browser's time zone. */
export const time = orDash((ms) => localInput(ms).replace("T", " "));

export const count = (amount, noun) => `${number(amount)} ${noun}${Number(amount) === 1 ? "" : "s"}`;

export const sentence = (text) => text[0].toUpperCase() + text.slice(1);
