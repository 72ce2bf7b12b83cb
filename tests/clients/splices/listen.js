// Appended to the library. Applies the messages on standard input, and prints what a listener is told.
{
  const state = new Shares(), { readFileSync } = await import("node:fs");
  state.on("log", change => console.log(JSON.stringify([change.old, change.value])));
  for (const line of readFileSync(0, "utf8").split("\n")) await state.change(JSON.parse(line));
}
