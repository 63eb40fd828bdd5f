"""An mdBook preprocessor that adapts the pages' links, which are written for the repository, to the book.

mdBook renders a README.md as index.html, but does not change the links to it. Links to anything other than the book's
pages and pictures go to the repository's site.
"""

import json
import posixpath
import re
import sys
from pathlib import Path

CODE_OR_RELATIVE_LINK = re.compile(r"```.*?```|`[^`]*`|\]\(([^\s:#)]+)(?=[#)])", re.DOTALL)


def book_link(page, link, repository):
    target = posixpath.normpath(posixpath.join("docs", posixpath.dirname(page), link))
    if target.startswith("docs/"):
        if target.endswith((".md", ".svg")):
            return link.replace("README.md", "index.md")
        if Path("..", target, "README.md").is_file():
            return posixpath.join(link, "index.md")
    return f"{repository}/blob/main/{target}"


def adapt(items, repository):
    for chapter in (item["Chapter"] for item in items if "Chapter" in item):
        chapter["content"] = CODE_OR_RELATIVE_LINK.sub(
            lambda found: "](" + book_link(chapter["path"], found[1], repository) if found[1] else found[0],
            chapter["content"],
        )
        adapt(chapter["sub_items"], repository)


# mdBook first asks `supports RENDERER`, to which exit code 0 says yes.
if len(sys.argv) == 1:
    context, book = json.load(sys.stdin)
    adapt(book["items"], context["config"]["output"]["html"]["git-repository-url"])
    json.dump(book, sys.stdout)
