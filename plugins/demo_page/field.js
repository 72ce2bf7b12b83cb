// Draws a room's gems and pawns on the canvas #field, and steers the player's pawn by mouse, touch and keys.

const SIZE = 100;
const COLOURS = ["#ff8a5c", "#ffd15c", "#7da7ff", "#cf8dff"];
const KEYS = { ArrowLeft: "KeyA", ArrowRight: "KeyD", ArrowUp: "KeyW", ArrowDown: "KeyS" };
const field = document.getElementById("field"), pen = field.getContext("2d");
let match, method, caption, nickname;

/**
 * Shows a room, or an empty field. `input` names the method that takes the goal, `backdrop()` returns a large text,
 * and `label(name)` a player's readable name.
 */
export function showField(room, input, backdrop = () => "", label = name => name) {
  [match, method, caption, nickname, goal] = [room, input, backdrop, label, undefined];
  room?.on("players", ({ key, value, old }) => {
    const pawn = room.smooth("pawns")[key];
    if (pawn && value?.gems > old?.gems) sparks.push({ x: pawn.x, y: pawn.y, since: performance.now() });
    showScores(room);
  });
}

const colourOf = number => COLOURS[number % COLOURS.length];

function showScores(room) {
  const rows = Object.entries(room.shared.players ?? {}).map(([key, { name, gems }], number) => {
    const [row, who, score] = ["li", "span", "b"].map(tag => document.createElement(tag));
    who.textContent = nickname(name);  // never as HTML, because players choose their names
    score.textContent = gems;
    row.className = key === room.key ? "me" : "";
    row.style.setProperty("--own", colourOf(number));
    row.append(who, score);
    return row;
  });
  document.getElementById("scores").replaceChildren(...rows);
}

// --- input ---

let goal, sentGoal, sent = 0;
const keys = new Set();
field.onpointerdown = field.onpointermove = event => {
  const box = field.getBoundingClientRect();
  goal = { x: SIZE * (event.clientX - box.left) / box.width, y: SIZE * (event.clientY - box.top) / box.height };
};
onkeydown = event => {
  const key = KEYS[event.key] ?? event.code, isShortcut = event.ctrlKey || event.metaKey || event.altKey;
  if (!match || isShortcut || event.target instanceof HTMLInputElement || !Object.values(KEYS).includes(key)) return;
  event.preventDefault();  // or the arrows would scroll the page
  keys.add(key);
};
onkeyup = event => keys.delete(KEYS[event.key] ?? event.code);
onblur = () => keys.clear();

function steer(pawn) {
  if (keys.size && pawn) {
    const way = (less, more) => 20 * (keys.has(more) - keys.has(less));
    goal = { x: pawn.x + way("KeyA", "KeyD"), y: pawn.y + way("KeyW", "KeyS") };
  }
  // An input can be lost, for example in a failover, so an unchanged goal is repeated too.
  if (!goal || performance.now() - sent < (goal === sentGoal ? 500 : 50)) return;
  match.input(method, goal);
  [sentGoal, sent] = [goal, performance.now()];
}

// --- rendering, once per frame ---

const faces = new Map();  // member key → the pawn's previous position and heading
let sparks = [];

function draw() {
  requestAnimationFrame(draw);
  const pixels = Math.round(field.clientWidth * devicePixelRatio);
  if (field.width !== pixels) field.width = field.height = pixels;
  pen.setTransform(pixels / SIZE, 0, 0, pixels / SIZE, 0, 0);
  pen.clearRect(0, 0, SIZE, SIZE);
  if (!match) return;
  const { players = {}, gems = [] } = match.shared, pawns = match.smooth("pawns");
  steer(pawns[match.key]);
  write(caption(), 50, 62, 36, "#ffffff0d");
  gems.forEach(drawGem);
  Object.keys(players).forEach((key, number) => pawns[key] && drawPawn(pawns[key], key, nickname(players[key].name), colourOf(number)));
  sparks = sparks.filter(({ since }) => performance.now() - since < 700);
  for (const { x, y, since } of sparks) write("+1", x, y - 7 - (performance.now() - since) / 120, 4, "#5fe3c0");
}

function drawGem({ x, y }) {
  const size = 2 + .2 * Math.sin(performance.now() / 250 + x);
  for (const [colour, width] of [["#5fe3c0", 1], ["#b6f7e5", .45]]) {
    pen.fillStyle = colour;
    pen.beginPath();
    for (const [dx, dy] of [[0, -1.3], [1, 0], [0, 1.3], [-1, 0]]) pen.lineTo(x + dx * size * width, y + dy * size);
    pen.fill();
  }
}

function drawPawn({ x, y }, key, who, colour) {
  const face = faces.get(key) ?? { x, y, dx: 0, dy: 1 }, way = Math.hypot(x - face.x, y - face.y);
  if (way > .05) [face.dx, face.dy] = [(x - face.x) / way, (y - face.y) / way];
  faces.set(key, { ...face, x, y });
  circle(x, y, key === match.key ? 3.5 : 2.9, key === match.key ? "#fff" : "#0d1321");
  circle(x, y, 2.8, colour);
  for (const side of [-1, 1]) circle(x + face.dx + side * .85, y + face.dy - .2, .5, "#0d1321");
  write(who, x, y < 8 ? y + 7 : y - 4.6, Math.max(2.5, 11 * SIZE / field.clientWidth), "#e8ecf5");  // at least 11 pixels
}

function circle(x, y, radius, colour) {
  pen.fillStyle = colour;
  pen.beginPath();
  pen.arc(x, y, radius, 0, 7);
  pen.fill();
}

function write(text, x, y, size, colour) {
  pen.font = `600 ${size}px system-ui, sans-serif`;
  pen.textAlign = "center";
  pen.fillStyle = colour;
  const margin = Math.min(SIZE, pen.measureText(text).width) / 2;  // keeps the text within the field
  pen.fillText(text, Math.min(Math.max(x, margin), SIZE - margin), Math.max(y, size), SIZE);
}

draw();
