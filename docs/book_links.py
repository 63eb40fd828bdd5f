"""An mdBook preprocessor that adapts the pages, which are written for the repository, to the book.

SUMMARY.md also lists READMEs of crates, which lie outside this folder. They get a place inside the book. Links to the
book's pages and pictures stay in the book, even if a README gives them as URLs. All other links to files go to the
repository's site.
"""

import json
import posixpath
import re
import sys

CODE_OR_LINK = re.compile(r"```.*?```|`[^`]*`|\]\(([^\s#)]+)(?=[#)])", re.DOTALL)


def chapters(items):
    for chapter in (item["Chapter"] for item in items if "Chapter" in item):
        yield chapter
        yield from chapters(chapter["sub_items"])


def book_path(file):
    """The place in the book of a file of the repository. mdBook renders a README.md as index.html."""
    return re.sub("^docs/", "", file).replace("README.md", "index.md")


def book_link(page, link, pages, site):
    if link.startswith(site):
        target = link[len(site) :]
    elif ":" in link:
        return link
    else:
        target = posixpath.normpath(posixpath.join(posixpath.dirname(page), link))
    if f"{target}/README.md" in pages:
        target += "/README.md"
    if target in pages or (target.startswith("docs/") and target.endswith(".svg")):
        return posixpath.relpath(book_path(target), posixpath.dirname(book_path(page)) or ".")
    return site + target


def adapt(book, site):
    pages = {posixpath.normpath("docs/" + chapter["source_path"]): chapter for chapter in chapters(book["items"])}
    for page, chapter in pages.items():
        chapter["path"] = book_path(page)
        chapter["content"] = CODE_OR_LINK.sub(
            lambda found: "](" + book_link(page, found[1], pages, site) if found[1] else found[0],
            chapter["content"],
        )


# mdBook first asks `supports RENDERER`, to which exit code 0 says yes.
if len(sys.argv) == 1:
    context, book = json.load(sys.stdin)
    adapt(book, context["config"]["output"]["html"]["git-repository-url"] + "/blob/main/")
    json.dump(book, sys.stdout)
