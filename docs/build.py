#!/usr/bin/env python3
"""Build the manual as a site in `target/manual/site`, and fail on a broken link or anchor.

The pages are written for GitHub. This script converts a copy of them for Zensical, which it
installs into `target/zensical`. The sidebar is the index, `README.md`. Between `<!-- tabs -->` and
`<!-- /tabs -->`, each `###` heading starts a tab.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import textwrap
import tomllib
from pathlib import Path

DOCS = Path(__file__).resolve().parent
ROOT = DOCS.parent
BUILD = ROOT / "target/manual"
TOOLS = ROOT / "target/zensical"
CARGO = tomllib.loads((ROOT / "Cargo.toml").read_text())
SOURCES = CARGO["workspace"]["package"]["repository"] + "/blob/main"

CODE_BLOCK = re.compile(r"^( *```.*?^ *```)$", re.MULTILINE | re.DOTALL)
ITEM = re.compile(r"^(-|\d+\.) ", re.MULTILINE)
LINK = re.compile(r"\]\((?![a-z]+:)([^)\s]+)\)")
TABS = re.compile(r"<!-- tabs -->\n(.*?)<!-- /tabs -->", re.DOTALL)


def main() -> int:
    """Return the exit code."""
    pages = sorted(DOCS.rglob("*.md"))
    # The generator sees neither the links that leave the manual nor those that lead into it.
    problems = [problem for document in documents() for problem in broken_links(document)]
    nav = sidebar()
    listed = json.dumps(nav)
    for page in pages:
        if f'"{page.relative_to(DOCS)}"' not in listed:
            problems.append(f"{page.relative_to(ROOT)}: add the page to docs/README.md")
    if problems:
        print(*problems, sep="\n", file=sys.stderr)
        return 1

    shutil.rmtree(BUILD, ignore_errors=True)
    tooling = shutil.ignore_patterns("build.py", "mkdocs.yml", "requirements.*", "__pycache__")
    shutil.copytree(DOCS, BUILD / "docs", ignore=tooling)
    for page in pages:
        (BUILD / page.relative_to(ROOT)).write_text(convert(page))
    (BUILD / "mkdocs.yml").write_text(f"{(DOCS / 'mkdocs.yml').read_text()}nav: {listed}\n")
    return subprocess.run([generator(), "build", "--strict"], cwd=BUILD).returncode


def documents() -> list[Path]:
    """Return all Markdown files of the repository."""
    found: list[Path] = []
    for folder, children, files in os.walk(ROOT):
        children[:] = [name for name in children if name not in (".git", "node_modules", "target")]
        found += [Path(folder, name) for name in files if name.endswith(".md")]
    return sorted(found)


def broken_links(document: Path) -> list[str]:
    """Return a message for each relative link that GitHub would not resolve."""
    problems = []
    for link in LINK.findall(prose(document)):
        path, _, anchor = link.partition("#")
        target = document.parent / path if path else document
        if not target.exists():
            problems.append(f"{document.relative_to(ROOT)}: no such file: {link}")
        elif anchor and target.suffix == ".md" and anchor not in anchors(target):
            problems.append(f"{document.relative_to(ROOT)}: no such heading: {link}")
    return problems


def prose(document: Path) -> str:
    """Return the text outside of code blocks."""
    return CODE_BLOCK.sub("", document.read_text())


def anchors(document: Path) -> set[str]:
    """Return the anchors that GitHub gives to the headings, and those kept for renamed ones."""
    text = prose(document)
    headings = re.findall(r"^#+ (.+)", text, re.MULTILINE)
    slugs = {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}
    return slugs | set(re.findall(r'<a id="(.+?)">', text))


def sidebar() -> list[object]:
    """Return a section for each heading of the index, with the pages that start its list items."""
    nav: list[object] = [{"Overview": "README.md"}]
    for section in (DOCS / "README.md").read_text().split("\n## ")[1:]:
        pages = re.findall(r"^- \[(.+?)\]\(([\w/-]+\.md)\)", section, re.MULTILINE)
        nav.append({section.partition("\n")[0]: [{title: path} for title, path in pages]})
    return nav


def convert(page: Path) -> str:
    """Return the page in the generator's dialect of Markdown."""
    # The pattern has a group, so the parts alternate between prose and code blocks.
    parts = CODE_BLOCK.split(page.read_text())
    parts[0::2] = [convert_prose(page, text) for text in parts[0::2]]
    parts[1::2] = [convert_code(block) for block in parts[1::2]]
    return TABS.sub(lambda group: as_tabs(group[1]), "".join(parts))


def convert_prose(page: Path, text: str) -> str:
    """Convert the links, and the lists and tables that Python-Markdown reads unlike GitHub."""
    text = LINK.sub(lambda link: site_link(page, link[1]), text)
    # A pipe in a table's code needs no escape.
    text = re.sub(r"`[^`\n]*`", lambda code: code[0].replace("\\|", "|"), text)
    # The content of a list item is indented by four spaces, and a list starts after a blank line.
    text = re.sub(r"^ {2,3}(?=\S)", "    ", text, flags=re.MULTILINE)
    return "\n\n".join(
        paragraph if ITEM.match(paragraph.lstrip("\n")) else ITEM.sub(r"\n\g<0>", paragraph, 1)
        for paragraph in text.split("\n\n")
    )


def site_link(page: Path, link: str) -> str:
    """Point a link that leaves the manual at the repository."""
    target = (page.parent / link).resolve()
    if target.is_relative_to(DOCS):
        return f"]({link})"
    return f"]({SOURCES}/{target.relative_to(ROOT)})"


def convert_code(block: str) -> str:
    """Indent a block in a list item, and hide the attributes and lines that rustdoc hides."""
    if block.startswith(" "):
        return textwrap.indent(textwrap.dedent(block), "    ")
    if block.startswith("```rust"):
        lines = [line for line in block.splitlines()[1:] if not re.match(r"\s*#( |$)", line)]
        return "\n".join(["```rust", *lines])
    return block


def as_tabs(text: str) -> str:
    """Turn each `###` section into a tab."""
    sections = re.split(r"^### ", text, flags=re.MULTILINE)[1:]
    return "".join(f"/// tab | {section}///\n\n" for section in sections)


def generator() -> Path:
    """Install the pinned generator unless it is there already, and return its command."""
    wanted, installed = DOCS / "requirements.txt", TOOLS / "installed.txt"
    if not installed.exists() or installed.read_text() != wanted.read_text():
        subprocess.run([sys.executable, "-m", "venv", "--clear", TOOLS], check=True)
        options = ["--quiet", "--require-hashes"]
        subprocess.run([TOOLS / "bin/pip", "install", *options, "-r", wanted], check=True)
        shutil.copy(wanted, installed)
    return TOOLS / "bin/zensical"


if __name__ == "__main__":
    sys.exit(main())
