// Prints, as JSON, what TypeScript's parser finds in the given declaration files, and what the library exports at
// run time. Run it in a folder where TypeScript is installed.
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";

// The compiler, TypeScript 7, no longer has this interface to its parser.
const ts = createRequire(`${process.cwd()}/`)("@typescript/typescript6");
const [library, ...declarations] = process.argv.slice(2);

/** The properties, methods, options and string literals in a declaration, and a function's parameters. */
function members(node, found = []) {
  const isMember = ts.isClassElement(node) || ts.isTypeElement(node)
    || ts.isParameter(node) && ts.isFunctionDeclaration(node.parent);
  if (isMember && node.name?.text) found.push(node.name.text);
  if (ts.isStringLiteral(node) && !ts.isIndexedAccessTypeNode(node.parent.parent)) found.push(node.text);
  ts.forEachChild(node, child => void members(child, found));
  return found;
}

const names = {}, classes = [];
for (const path of declarations) {
  for (const node of ts.createSourceFile(path, readFileSync(path, "utf8"), ts.ScriptTarget.Latest, true).statements) {
    const flags = ts.getCombinedModifierFlags(node), isExported = flags & ts.ModifierFlags.Export;
    if (!isExported && !(flags & ts.ModifierFlags.Ambient)) continue;
    const items = ts.isModuleDeclaration(node) ? node.body.statements : node.declarationList?.declarations ?? [node];
    for (const item of items) members(item, names[item.name.text] ??= []);
    if (isExported && ts.isClassDeclaration(node)) classes.push(node.name.text);
  }
}
const exported = Object.keys(await import(`data:text/javascript;base64,${readFileSync(library, "base64")}`));
console.log(JSON.stringify({ names, classes, exported }));
