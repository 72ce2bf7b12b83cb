// Compact state updates (docs/reference/protocol.md), with a decoder for the part of MessagePack that they use.
import { base64, empty } from "./values.js";

const utf8 = new TextDecoder("utf-8", { ignoreBOM: true });  // keeps a U+FEFF at the start of a string
let frame, view, position;  // the frame that is being decoded

/** The shortest of the usual decimal forms of a 32-bit float, so that 0.1 stays 0.1. */
function roundFloat(value) {
  const exponent = Math.floor(Math.log10(Math.abs(value)));
  if (!(exponent > -16 && exponent < 6)) {  // a power of ten beyond these is not exact
    const short = +value.toPrecision(6);
    return Math.fround(short) === value ? short : +value.toPrecision(7);
  }
  const scale = POWERS_OF_TEN[5 - exponent], short = Math.round(value * scale) / scale;
  return Math.fround(short) === value ? short : Math.round(value * scale * 10) / (scale * 10);
}
const POWERS_OF_TEN = Array.from({ length: 21 }, (_, exponent) => +`1e${exponent}`);

/** Consumes `size` bytes, and returns their offset. */
function advance(size) {
  if ((position += size) > frame.length) throw new RangeError("truncated MessagePack");
  return position - size;
}

function readUnsigned(size) {
  let value = 0;
  for (let index = advance(size); index < position; index++) value = value * 256 + frame[index];
  return value;
}

const readBytes = size => frame.subarray(advance(size), position);

function readList(length) {
  const list = [];
  while (length--) list.push(readValue());
  return list;
}

/** A map is decoded as its alternating keys and values, because the names of its keys may follow it. */
class Pairs { constructor(length) { this.items = readList(2 * length); } }

function readValue() {
  const type = frame[advance(1)];
  if (type < 0x80) return type;
  if (type < 0x90) return new Pairs(type & 15);
  if (type < 0xa0) return readList(type & 15);
  if (type < 0xc0) return utf8.decode(readBytes(type & 31));
  if (type >= 0xe0) return type - 256;
  switch (type) {
    case 0xc0: return null;
    case 0xc2: case 0xc3: return type === 0xc3;
    case 0xc4: case 0xc5: case 0xc6: return base64(readBytes(readUnsigned(1 << type - 0xc4)));
    case 0xca: return roundFloat(view.getFloat32(advance(4)));
    case 0xcb: return view.getFloat64(advance(8));
    case 0xcc: case 0xcd: case 0xce: case 0xcf: return readUnsigned(1 << type - 0xcc);
    case 0xd0: return view.getInt8(advance(1));
    case 0xd1: return view.getInt16(advance(2));
    case 0xd2: return view.getInt32(advance(4));
    case 0xd3: return Number(view.getBigInt64(advance(8)));
    case 0xd9: case 0xda: case 0xdb: return utf8.decode(readBytes(readUnsigned(1 << type - 0xd9)));
    case 0xdc: case 0xdd: return readList(readUnsigned(2 << type - 0xdc));
    case 0xde: case 0xdf: return new Pairs(readUnsigned(2 << type - 0xde));
    default: throw new RangeError(`MessagePack type ${type}`);
  }
}

function nameOf(key, names) {
  const name = typeof key === "number" ? names.get(key) : key;
  if (typeof name !== "string") throw new RangeError(`undefined name ${key}`);
  return name;
}

/** A decoded value as JSON would have given it. */
function expand(value, names) {
  if (Array.isArray(value)) return value.map(item => expand(item, names));
  if (!(value instanceof Pairs)) return value;
  const map = empty(), { items } = value;
  for (let index = 0; index < items.length; index += 2) map[nameOf(items[index], names)] = expand(items[index + 1], names);
  return map;
}

/** Decodes the binary frames of one connection. */
export class CompactDecoder {
  #tables = new Map();  // room number → name number → name
  #timeOf;

  /** `timeOf(room)`: a time near that of the room's updates, in Unix seconds. */
  constructor(timeOf) { this.#timeOf = timeOf; }

  /** Returns the message in an ArrayBuffer or a Uint8Array. Throws if it is malformed. */
  decode(data) {
    frame = data instanceof Uint8Array ? data : new Uint8Array(data);
    const isWorldFrame = frame[0] >> 4 === 8;
    if (!isWorldFrame && frame[0] >> 4 !== 9) return JSON.parse(utf8.decode(frame));
    view = new DataView(frame.buffer, frame.byteOffset, frame.length);
    position = 0;
    if (isWorldFrame) return expand(readValue(), new Map());
    const items = readValue(), ack = items.length > 3 && typeof items.at(-1) === "number" ? items.pop() : undefined;
    const [number, time, set, gone, definitions] = items;
    if (definitions) this.#define(number, definitions.items);
    const names = this.#tables.get(number), room = nameOf(0, names), near = Math.round(this.#timeOf(room) * 1000);
    return {
      msg: "room.shared", room, t: (near + (time - near | 0)) / 1000, ack, set: expand(set, names),
      gone: gone?.map(path => path.map(key => nameOf(key, names))),
    };
  }

  #define(number, items) {
    const tables = this.#tables, defined = new Map();
    for (let index = 0; index < items.length; index += 2) defined.set(items[index], items[index + 1]);
    if (defined.has(0)) {
      for (const [other, names] of tables) if (names.get(0) === defined.get(0)) tables.delete(other);
      tables.set(number, defined);
    } else for (const [key, name] of defined) tables.get(number).set(key, name);
  }
}
