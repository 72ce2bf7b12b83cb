// Appended to the library. Applies the messages on standard input; see test_splices.py.
{
  const state = new Shares(), changes = [], { readFileSync } = await import("node:fs");
  for (const field of ["log", "bags"]) state.on(field, change => changes.push(change));
  for (const line of readFileSync(0, "utf8").split("\n")) await state.change(JSON.parse(line));
  const sharesItems = changes[2].value[9] === changes[2].old[9];
  for (const { field, key, old, value } of changes) {
    console.log(JSON.stringify([key, old, value]));
    if (field !== "log") continue;
    Reflect.set(value[0], "text", "modified");
    Reflect.set(value[0].tags, 0, "modified");
    value.reverse();
  }
  console.log(JSON.stringify([state.shared, sharesItems]));
}
