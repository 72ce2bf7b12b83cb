// Encodes what an application sends, and refuses what would not arrive as it is.
import { CallError } from "./errors.js";
import { base64 } from "./values.js";

/** Such as "Object" or "Map". Unlike `instanceof`, it also works for the values of another frame. */
const typeOf = value => Object.prototype.toString.call(value).slice(8, -1);

/** JSON.stringify alone would turn NaN into null, and a Map into {}. */
export const toJson = message => JSON.stringify(message, function (key, value) {
  const given = this[key];  // `value` is the result of its `toJSON`, if it has one
  if (Number.isFinite(value) || typeof value === "string" || typeof value === "boolean" || given === null) return value;
  const type = typeOf(given);
  if (type === "Uint8Array" || type === "ArrayBuffer") return base64(new Uint8Array(given));
  if (value === undefined ? !Array.isArray(this) : Array.isArray(value) || typeOf(value) === "Object") return value;
  const reason = `${key}: ${type === "Number" ? given : type} cannot be sent; use finite numbers, strings, arrays and plain objects`;
  throw new CallError({ error: "bad_message", reason });
});

/** Throws unless these fields can be the arguments of a call or an input. `room`: the one that it addresses, if any. */
export function checkFields(method, fields, room) {
  if (typeOf(fields) !== "Object") throw new TypeError(`the arguments of ${method} must be an object, such as { x: 1 }`);
  for (const [name, own] of [["msg", method], ["id"], ["room", room ?? fields.room]])
    if (fields[name] !== undefined && fields[name] !== own)
      throw new CallError({ error: "bad_argument", reason: `${name} is set by the client; choose another field name` });
}
