// A client of the PostgreSQL protocol over a WebSocket (docs/reference/http-sql.md).
// Values stay in PostgreSQL's text format, because JavaScript's numbers would round int8 and numeric.

const PROTOCOL_VERSION = 196608;
const CANCEL_REQUEST = 80877102;
const CLEARTEXT_PASSWORD = 3;
const FRAME_BYTES_MAX = 1 << 16;
const RESULT_BYTES_MAX = 128 << 20;
const RESULTS_MAX = 1000;
const NOTICES_MAX = 1000;
const OWN_MARK = "/* boreal console */ ";
const TEXT_OID = 25;
const ERROR_FIELDS = { S: "severity", C: "code", M: "message", D: "detail", H: "hint", P: "position", W: "context" };

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** Return an Error with the given fields, such as `code` (the SQLSTATE), `detail`, `hint` and `position`. */
export const failure = (fields) => Object.assign(new Error(fields.message), fields);

const int16 = (number) => Uint8Array.of(number >> 8, number);
const int32 = (number) => Uint8Array.of(number >> 24, number >> 16, number >> 8, number);

function string(text) {
  if (text.includes("\0")) throw failure({ code: "22021", message: "the text contains a NUL character" });
  return encoder.encode(`${text}\0`);
}

function parameter(value) {
  if (value === null) return int32(-1);
  const bytes = encoder.encode(String(value));
  return concatenate([int32(bytes.length), bytes]);
}

function concatenate(parts) {
  const whole = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  let offset = 0;
  for (const part of parts) {
    whole.set(part, offset);
    offset += part.length;
  }
  return whole;
}

function message(type, ...parts) {
  const body = concatenate(parts);
  return concatenate([encoder.encode(type), int32(body.length + 4), body]);
}

/** Reads the fields of one message from the server. */
class Reader {
  constructor(bytes) {
    this.bytes = bytes;
    this.offset = 0;
  }

  integer(length) {
    let number = 0;
    for (const end = this.offset + length; this.offset < end; ) number = (number << 8) | this.bytes[this.offset++];
    return number;
  }

  text(length) {
    return decoder.decode(this.bytes.subarray(this.offset, (this.offset += length)));
  }

  string() {
    return this.text(this.bytes.indexOf(0, this.offset) + 1 - this.offset).slice(0, -1);
  }

  list(read) {
    return Array.from({ length: this.integer(2) }, read);
  }

  row() {
    return this.list(() => {
      const length = this.integer(4);
      return length < 0 ? null : this.text(length);
    });
  }

  columns() {
    return this.list(() => {
      const name = this.string();
      this.offset += 6; // table and column number
      const type = this.integer(4);
      this.offset += 8; // size, modifier and format
      return { name, type };
    });
  }

  errorFields() {
    const fields = {};
    for (let field; (field = this.string()); ) {
      if (field[0] in ERROR_FIELDS) fields[ERROR_FIELDS[field[0]]] = field.slice(1);
    }
    return fields;
  }
}

/**
 * The server's replies to one request.
 *
 * `results` has a {tag, columns, rows, isCut} for each of the last statements. `columns` is null if the statement
 * returns no rows, and `isCut` is true if rows were left out. `error` is the error that ended the request, or null.
 */
class Reply {
  results = [];
  notices = [];
  error = null;
  #current = null;
  #bytes = 0;

  constructor(rowsMax) {
    this.rowsMax = rowsMax;
  }

  begin(columns) {
    this.#current = { tag: "", columns, rows: [], isCut: false };
  }

  add(reader, decode) {
    const result = this.#current;
    result.isCut ||= result.rows.length >= this.rowsMax || (this.#bytes += reader.bytes.length) > RESULT_BYTES_MAX;
    if (!result.isCut) result.rows.push(decode());
  }

  end(tag) {
    if (!this.#current) this.begin(null);
    if (this.results.push({ ...this.#current, tag }) > RESULTS_MAX) this.results.shift();
    this.#current = null;
  }
}

/**
 * One session. It handles one request at a time, and closing it stops its statement and rolls back.
 *
 * `status` is "I" outside a transaction block, "T" inside one and "E" inside a failed one. `ready` is a promise that
 * is fulfilled after login.
 */
export class Connection {
  status = "I";
  isClosed = false;
  #socket;
  #cancelKey = null;
  #chunks = [];
  #missingBytes = 5;
  #request = null;

  /** Start logging in at the WebSocket `url`. `parameters` are those of the StartupMessage. */
  constructor(url, parameters, password) {
    const pairs = Object.entries(parameters).flat().map(string);
    const login = [message("", int32(PROTOCOL_VERSION), ...pairs, string("")), message("p", string(password))];
    this.#socket = Object.assign(new WebSocket(url), {
      binaryType: "arraybuffer",
      onopen: () => this.#send(login),
      onmessage: (event) => this.#receive(new Uint8Array(event.data)),
      onclose: () => this.close(),
    });
    this.ready = this.#expect(0, false).then((reply) => {
      if (reply.error) throw reply.error;
    });
  }

  /** Run any number of statements, and return the Reply. Rows beyond `rowsMax` in a result are read and dropped. */
  script(sql, rowsMax = Infinity) {
    return this.#ask([message("Q", string(sql))], rowsMax, false);
  }

  /** Run exactly one statement, and return the Reply. The server stops producing rows after `rowsMax`. */
  statement(sql, values = [], rowsMax = Infinity) {
    const unnamed = string("");
    const messages = [
      message("P", unnamed, string(sql), int16(0)),
      message("B", unnamed, unnamed, int16(0), int16(values.length), ...values.map(parameter), int16(0)),
      message("D", string("P")),
      message("E", unnamed, int32(rowsMax < Infinity ? rowsMax + 1 : 0)),
      message("S"),
    ];
    return this.#ask(messages, rowsMax, true);
  }

  /**
   * Run one of the console's own statements, marked as such, and return its rows as objects. Throw its error.
   *
   * The array's property `warnings` has the server's warnings, such as those about nodes that did not answer.
   */
  async rows(sql, values = []) {
    const { error, results, notices } = await this.statement(OWN_MARK + sql, values);
    if (error) throw error;
    const [{ columns, rows, isCut }] = results;
    if (isCut) throw failure({ code: "54000", message: "the result is too large for the console" });
    const records = rows.map((row) => Object.fromEntries(columns.map(({ name }, place) => [name, row[place]])));
    return Object.assign(records, { warnings: notices.filter(({ severity }) => severity === "WARNING") });
  }

  /** Ask the server to cancel the running statement. */
  cancel() {
    const socket = new WebSocket(this.#socket.url);
    socket.onopen = () => socket.send(message("", int32(CANCEL_REQUEST), this.#cancelKey));
  }

  /** End the session. A request in progress fails with `error`, unless it already has one. */
  close(error = this.#lostError()) {
    this.isClosed = true;
    // Closing a socket that is still connecting makes the browser log a warning.
    if (this.#socket.readyState === WebSocket.CONNECTING) this.#socket.onopen = () => this.#socket.close();
    else this.#socket.close();
    if (this.#request) this.#request.reply.error ??= error;
    this.#finish();
  }

  #lostError() {
    if (!this.#cancelKey) {
      return failure({ code: "08001", message: "could not connect", hint: "Check that the server is running." });
    }
    const hint = "A transaction that was committing may have committed. Any other was rolled back.";
    return failure({ code: "08006", message: "the connection was lost", hint });
  }

  #ask(messages, rowsMax, isExtended) {
    if (this.#request) throw new Error("the session is already running a statement");
    const reply = this.#expect(rowsMax, isExtended);
    if (this.isClosed) this.close();
    else this.#send(messages);
    return reply;
  }

  #expect(rowsMax, isExtended) {
    return new Promise((resolve) => (this.#request = { reply: new Reply(rowsMax), isExtended, resolve }));
  }

  #finish() {
    this.#request?.resolve(this.#request.reply);
    this.#request = null;
  }

  #send(messages) {
    const bytes = concatenate(messages);
    for (let start = 0; start < bytes.length; start += FRAME_BYTES_MAX) {
      this.#socket.send(bytes.subarray(start, start + FRAME_BYTES_MAX));
    }
  }

  #receive(chunk) {
    this.#chunks.push(chunk);
    if ((this.#missingBytes -= chunk.length) > 0) return;
    let input = concatenate(this.#chunks);
    for (;;) {
      const length = input.length < 5 ? 5 : 1 + new Reader(input.subarray(1)).integer(4);
      this.#missingBytes = length - input.length;
      if (this.#missingBytes > 0) break;
      if (this.#request) this.#handle(String.fromCharCode(input[0]), new Reader(input.subarray(5, length)));
      input = input.subarray(length);
    }
    this.#chunks = [input];
  }

  #handle(type, reader) {
    const { reply, isExtended } = this.#request;
    switch (type) {
      case "D":
        return reply.add(reader, () => reader.row());
      case "T":
        return reply.begin(reader.columns());
      case "C":
        return reply.end(reader.string());
      case "s": // PortalSuspended
        return reply.end("");
      case "H": // CopyOutResponse
        return reply.begin([{ name: "line", type: TEXT_OID }]);
      case "d":
        return reply.add(reader, () => [reader.text(reader.bytes.length).replace(/\n$/, "")]);
      case "G": {
        // During COPY FROM the server ignores the Sync that was already sent.
        const refusal = message("f", string("the console cannot send data; use psql or boreal sql"));
        return this.#send(isExtended ? [refusal, message("S")] : [refusal]);
      }
      case "N":
        return reply.notices.length < NOTICES_MAX && reply.notices.push(reader.errorFields());
      case "E":
        reply.error = failure(reader.errorFields());
        return reply.error.severity === "FATAL" && this.close();
      case "R":
        if (reader.integer(4) <= CLEARTEXT_PASSWORD) return;
        return this.close(failure({ code: "28000", message: "signing in from another machine requires https://" }));
      case "K":
        return (this.#cancelKey = reader.bytes.slice());
      case "Z":
        this.status = reader.text(1);
        return this.#finish();
    }
  }
}
