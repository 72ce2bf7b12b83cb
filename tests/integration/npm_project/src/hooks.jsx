// ann's page uses the hooks in StrictMode, while bob is in the same rooms. Reports "passed" or what went wrong.
import { Client } from "connserver";
import { usePrediction, useRoom, useShared } from "connserver/react";
import { Component, StrictMode, useEffect } from "react";
import { flushSync } from "react-dom";
import { createRoot } from "react-dom/client";

const [ann, bob] = await Promise.all(["ann", "bob"].map(user => Client.open(location.hash.slice(1).split(","), { user })));
const page = document.getElementById("root"), root = createRoot(page);
const show = what => flushSync(() => root.render(<StrictMode>{what}</StrictMode>));  // effects have run, too

async function until(what, look) {
  for (const end = Date.now() + 30000; !await look();) {
    if (Date.now() > end) throw new Error(`never: ${what}`);
    await new Promise(done => setTimeout(done, 20));
  }
}
const equal = (one, other) => JSON.stringify(one) === JSON.stringify(other);

const heard = { left: [], right: [] };
function Chat({ name, side }) {
  useRoom(ann, name, { history: 0 }, event => { if (event.kind === "RoomMessage") heard[side].push(event.fields.text); });
}

async function oneMembershipForAllComponents() {
  const one = await bob.join("one"), two = await bob.join("two");
  show(<><Chat name="one" side="left" /><Chat name="one" side="right" /></>);
  await until("ann is in the room", async () => equal(await one.who(), ["ann", "bob"]));
  await one.send({ text: "both" });
  await until("both hear it", () => equal(heard, { left: ["both"], right: ["both"] }));
  show(<Chat name="one" side="left" />);
  await new Promise(done => setTimeout(done));  // now the last component would have left the room
  await one.send({ text: "one" });
  await until("the other still hears", () => equal(heard, { left: ["both", "one"], right: ["both"] }));
  show(<Chat name="two" side="left" />);
  await until("ann has moved", async () => equal([await one.who(), await two.who()], [["bob"], ["ann", "bob"]]));
  show(null);
  await until("ann has left", async () => equal(await two.who(), ["bob"]));
}

const seen = { ann: new Set(), bob: new Set() };
function Places() {
  const places = useShared(useRoom(ann, "field"), "places");
  useEffect(() => { for (const name in places) seen[name].add(places[name]); }, [places]);
  return places?.bob?.x;
}

async function onlyChangesAreNew() {
  const field = await bob.join("field"), places = () => seen.ann.size && seen.bob.size;
  let left = 0;
  field.on("places", ({ key, value }) => { if (key === "ann" && !value) left++; });
  show(<Places />);
  await until("both places are there", places);
  Object.values(seen).forEach(all => all.clear());
  show(<p><Places /></p>);  // another component takes over the membership
  await until("both places are there again", places);
  for (const x of [1, 2, 3]) {
    await field.call("park.move", { x, y: 0 });
    await until("bob's place is current", () => page.textContent === `${x}`);
  }
  if (left) throw new Error("ann has left the room between two components");
  if (seen.ann.size !== 1) throw new Error("ann's place did not change, and is another object");
}

let prediction;
function Predicted({ x }) {
  prediction = usePrediction(useRoom(ann, "field"), "places", { method: "park.move", step(place) { place.x = x; } });
}

async function aPredictionFollowsItsComponent() {
  show(<Predicted x={1} />);
  await until("the own place is predicted", () => prediction?.state);
  const first = prediction, field = ann.room("field");
  show(<Predicted x={2} />);
  field.input("park.move", { x: 2, y: 0 });
  if (prediction !== first || first.state.x !== 2) throw new Error("the prediction does not use the latest step");
  show(<Places />);
  field.input("park.move", { x: 3, y: 0 });
  await until("the server has moved ann", () => field.shared.places.ann.x === 3);
  if (first.state.x !== 2) throw new Error("the prediction has outlived its component");
}

function Playing({ me }) { return useRoom(me, "one") ? "in the room" : "not yet"; }

async function aLaterJoinDoesNotReturnTheRoomBefore() {
  const one = await bob.join("one");
  show(<Playing me={ann} />);
  await until("ann is in the room", () => page.textContent === "in the room");
  show(<Playing />);
  await until("ann has left", async () => equal(await one.who(), ["bob"]));
  show(<Playing me={ann} />);
  if (page.textContent !== "not yet") throw new Error("the room that ann has left is back");
  await until("ann is in the room again", () => page.textContent === "in the room");
}

class Boundary extends Component {
  state = {};
  static getDerivedStateFromError(error) { return { error }; }
  render() { return this.state.error ? `${this.state.error.error}` : this.props.children; }
}

async function errorsReachTheBoundary() {
  show(<Boundary><Chat name="" side="left" /></Boundary>);
  await until("the error is shown", () => page.textContent === "bad_argument");
}

let result = "passed";
try {
  await oneMembershipForAllComponents();
  await onlyChangesAreNew();
  await aPredictionFollowsItsComponent();
  await aLaterJoinDoesNotReturnTheRoomBefore();
  await errorsReachTheBoundary();
} catch (error) { result = `${error.stack}`; }
await fetch("/told", { method: "POST", body: JSON.stringify(result) });
