"""The manual's client examples compile against the libraries.

Most are fragments. The files in manual/ declare the names that they do not define themselves. Each language
also gets an example with a misspelt method, which must be the only one that its compiler rejects.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path
from textwrap import dedent, indent

import pytest

from connserver.devtools.game_types.csharp import write_csharp
from connserver.devtools.game_types.description import Game, read_game
from connserver.devtools.game_types.gdscript import write_gdscript
from connserver.devtools.game_types.python import write_python
from connserver.devtools.game_types.typescript import write_typescript
from connserver.devtools.scaffold import CLIENT_FILES
from tests.clients import mono
from tests.clients.godot import engine, native
from tests.integration import npm
from tests.support.typing_checks import mypy

pytestmark = pytest.mark.integration

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
CONTEXT = HERE / "manual"
PAGES = [ROOT / "README.md", *ROOT.glob("clients/*/README.md"), *ROOT.glob("docs/**/*.md")]
FENCE = re.compile(r"^( *)```(?P<language>\S*)[^\n]*\n(?P<code>.*?)^\1```", re.MULTILINE | re.DOTALL)


def examples(*languages: str) -> dict[str, str]:
    """The code blocks in these languages, by names such as `docs_chat_34`, which end in the line number."""
    blocks = {}
    for page in PAGES:
        text = page.read_text(encoding="utf-8")
        prefix = re.sub(r"\W", "_", str(page.relative_to(ROOT).with_suffix("")))
        for block in FENCE.finditer(text):
            if block["language"] in languages:
                line = text.count("\n", 0, block.start()) + 1
                blocks[f"{prefix}_{line}"] = dedent(block["code"])
    assert blocks, f"the manual has no examples in {languages}"
    return blocks


def write_files(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).write_text(text, encoding="utf-8")


def check_only_the_mistake_fails(folder: Path, *command: str | Path) -> None:
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    output = done.stdout + done.stderr
    rejected = re.findall(r"^([^\s(:]+)\S*: (?:fatal )?error", output, re.MULTILINE)
    assert {Path(name).stem for name in rejected} == {"mistake"}, output


@pytest.fixture(scope="module")
def game() -> Game:
    """The game of the examples that use generated types."""
    return read_game([ROOT / "tests/integration/typed_game"])


def test_javascript_and_typescript(game: Game, tmp_path: Path) -> None:
    modules = {"mistake.js": 'await me.jion("match");'}
    for suffix, *aliases in (("js", "javascript"), ("jsx",), ("ts", "typescript")):
        modules |= {f"{name}.{suffix}": code for name, code in examples(suffix, *aliases).items()}
    for name, page in examples("html", "sh").items():  # the tutorial writes its pages with `cat`
        if scripts := re.findall(r'<script type="module">(.*?)</script>', page, re.DOTALL):
            modules[f"{name}.js"] = "".join(scripts)
    options = {
        "checkJs": True,
        "strict": False,  # the examples in JavaScript have no annotations
        "noEmit": True,
        "skipLibCheck": True,
        "target": "es2022",
        "module": "esnext",
        "moduleResolution": "bundler",
        "jsx": "preserve",
        "paths": {"connserver": ["./connserver.d.ts"], "connserver/react": ["./react.d.ts"]},
    }
    files = {name: f'import {{ event }} from "./context.js"; {code}' for name, code in modules.items()}
    files["types.d.ts"] = write_typescript(game, "types")
    files["tsconfig.json"] = json.dumps({"compilerOptions": options, "files": list(modules)})
    write_files(tmp_path, files)
    library = [ROOT / "connserver/client" / name for name in CLIENT_FILES]
    for path in (*library, ROOT / "clients/javascript/react.d.ts"):
        shutil.copy(path, tmp_path)
    shutil.copy(CONTEXT / "context.ts", tmp_path)
    check_only_the_mistake_fails(tmp_path, npm.tsc())


@mono.needs_mono
def test_csharp(game: Game, tmp_path: Path) -> None:
    files = {"Game.cs": write_csharp(game, "Game")}
    for name, code in (examples("cs", "csharp") | {"mistake": 'await client.Jion("match");'}).items():
        if re.search(r"\bclass \w+( :|\n)", code):
            files[f"{name}.cs"] = code
        else:
            fragment = f"class {name} : Context {{ async void Run() {{ {code} }} }}"
            files[f"{name}.cs"] = f"using ConnServer; using UnityEngine; {fragment}"
    write_files(tmp_path, files)
    library = ROOT.glob("clients/unity/Runtime/*.cs")
    stubs = CONTEXT / "Context.cs", HERE / "unity/sample/UnityEngine.cs"
    options = "-langversion:7.2", "-target:library", "-define:UNITY_5_3_OR_NEWER", "-warn:0"
    check_only_the_mistake_fails(tmp_path, "mcs", *options, *files, *stubs, *library)


def test_gdscript(game: Game) -> None:
    scripts = {}
    for name, code in (examples("gd", "gdscript") | {"mistake": 'client.jion("match")'}).items():
        script = code
        if not re.search("^func ", script, re.MULTILINE):
            script = "func run():\n" + indent(script, "\t")
        if not re.search("^extends ", script, re.MULTILINE):
            script = 'extends "context.gd"\n' + script
        scripts[f"{name}.gd"] = script.encode()
    files = engine.project(engine.LIBRARY, CONTEXT) | scripts
    files["game.gd"] = write_gdscript(game, "game.gd").encode()
    with native.started(engine.with_class_list(files), "--script", "compile.gd", "--", *scripts) as godot:
        output = godot.communicate()[0]
    assert re.findall("^rejected: (.+)", output, re.MULTILINE) == ["mistake.gd"], output


@pytest.mark.skipif(shutil.which("g++") is None, reason="no g++ in PATH")
def test_cpp(tmp_path: Path) -> None:
    files = {f"{name}.cpp": code for name, code in examples("cpp", "c++").items()}
    files["mistake.cpp"] = '#include "connserver.hpp"\nint main() { connserver::Client().jion("match"); }'
    write_files(tmp_path, files)
    check_only_the_mistake_fails(
        tmp_path, "g++", "-std=c++17", "-fsyntax-only", f"-I{ROOT}/clients/cpp", *files
    )


def test_python(game: Game, tmp_path: Path) -> None:
    """tests/unit/test_api_examples.py runs the examples of the API reference."""
    files = {
        f"{name}.py": f"# mypy: allow-untyped-defs\n{code}"
        for name, code in examples("python").items()
        if re.search(r"from (connserver\.client|game_types) import|await client\.", code)
        and "_api_" not in name
    }
    files["mistake.py"] = 'from connserver.client import SyncClient\nSyncClient().jion("match")'
    files["game_types.py"] = write_python(game)
    write_files(tmp_path, files)
    assert mypy(tmp_path, *files) == [("mistake.py", 2)]
