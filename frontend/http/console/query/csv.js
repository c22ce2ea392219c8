// CSV export (RFC 4180). As in COPY, NULL is an empty field without quotes.
//
// Spreadsheets run a field that begins like a formula, even in quotes, so such a value gets an apostrophe in front.
// So does one that already has apostrophes before such a beginning, which makes the change reversible.

const FORMULA = /^['\s]*[=+\-@＝＋－＠]/;
const NUMBER = /^-(\d+(\.\d+)?(e[+-]?\d+)?|Infinity)$/;
const BYTE_ORDER_MARK = "\ufeff"; // without it, Excel does not read UTF-8

/** Save a result as a file, and return the number of values that got an apostrophe. */
export function downloadCsv({ columns, rows, isCut, file = "result.csv" }) {
  let escapedCount = 0;
  function field(value) {
    if (value === null) return "";
    const isEscaped = FORMULA.test(value) && !NUMBER.test(value);
    escapedCount += isEscaped;
    return `"${isEscaped ? "'" : ""}${value.replaceAll('"', '""')}"`;
  }
  const lines = [columns.map(({ name }) => name), ...rows].map((row) => `${row.map(field).join(",")}\r\n`);
  const href = URL.createObjectURL(new Blob([BYTE_ORDER_MARK, lines.join("")], { type: "text/csv" }));
  const download = isCut ? `result-first-${rows.length}-rows.csv` : file;
  Object.assign(document.createElement("a"), { href, download }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
  return escapedCount;
}
