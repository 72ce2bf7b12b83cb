// Appended to the library; see test_values.py.
{
  const { runInNewContext } = await import("node:vm"), { setTimeout: pause } = await import("node:timers/promises");
  const cases = {
    list: [1, "a", null, true], largest: 2 ** 53 - 1, large: 1e21, sum: 0.1 + 0.2, tiny: -1.2345678901234567e-30,
    date: new Date(0), bytes: new Uint8Array([1, 2]), buffer: Buffer.from([1, 2]), omitted: { a: undefined },
    foreign: runInNewContext("({ bytes: new Uint8Array([1, 2]) })"), proto: JSON.parse('{"__proto__": 1}'),
    instance: new class { x = 1; }(), map: new Map([["a", 1]]), set: new Set([1]), floats: new Float32Array(1),
    bigint: 1n, nan: NaN, infinity: [Infinity], hole: [undefined], surrogate: "\ud800", huge: 2 ** 53,
    "invalid date": new Date(NaN), function: { a() {} }, symbol: [Symbol()], error: new Error("a"), nul: "a\0b",
  };
  const client = new Client(process.argv[2], { user: "js" });
  await client.open();
  const room = await client.join("mirror:js"), note = (name, value) => room.call("mirror.call", { name, value });
  for (const [name, value] of Object.entries(cases)) {
    await note(name, value).catch(() => note(name, "refused"));
    try { room.input("mirror.input", { name, value }); } catch { /* the server has not seen it */ }
  }
  for (const name of ["msg", "id", "room"])
    await room.call("mirror.call", { name, [name]: "mine" }).catch(() => note(name, "refused"));
  const { result: count } = await room.call("mirror.fill"), results = [];
  for (let index = 0; index < count; index++) results.push(await room.call("mirror.get", { index }));
  await note("results", results);
  await note("event", (await client.events().next()).value.fields.maps);
  room.input("mirror.input", { name: "end" });
  while (!room.shared.is_done || !room.shared.fast.maps) await pause(5);
  await note("state", room.shared.kept);
  await note("fast", room.shared.fast.maps);
  await client.close();
}
