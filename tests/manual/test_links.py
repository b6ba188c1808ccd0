"""Links in the documentation, and the pages that code and messages name, lead somewhere."""

import re
import subprocess

from weirtest.brokers import ROOT
from weirtest.kit import check, equal

FENCED = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\]\(([^)\s]+)\)")
# A path from the root of the repository, and the title of a section if a message quotes one.
NAMED_PAGE = re.compile(r'(?<![\w/])(?:\.\./)*((?:docs|bench|tests)/[\w/-]+\.(?:md|svg|png))(?:, \\"([^"]+)\\")?')
HISTORY = re.compile(r"\b(?:[Gg]ates?|[Gg]oals?|(?=[a-f]*\d)(?=\d*[a-f])[0-9a-f]{7,8})\b")


def files(*patterns):
    command = ["git", "-c", "safe.directory=*", "ls-files", "--cached", "--others", "--exclude-standard", "--", *patterns, ":!*/corpus/*"]
    names = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.splitlines()
    return [ROOT / name for name in names if (ROOT / name).exists()]


def prose(page):
    return FENCED.sub("", page.read_text("utf-8"))


def anchor(title):
    """The anchor that GitHub gives a heading."""
    return re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-")


def leads_somewhere(target, fragment):
    return target.exists() and (not fragment or fragment in map(anchor, re.findall(r"^#+ (.*)", prose(target), re.MULTILINE)))


def links(page):
    """(the link, its file, its fragment) for each relative link."""
    for link in LINK.findall(prose(page)):
        path, _, fragment = link.partition("#")
        if "://" not in link:
            yield link, (page.parent / path).resolve() if path else page, fragment


def test_relative_links_resolve(test):
    found = [(page, *link) for page in files("*.md") for link in links(page)]
    check(len(found) > 300, "too few links were found:", len(found))
    broken = [f"{page.relative_to(ROOT)}: {link}" for page, link, target, fragment in found if not leads_somewhere(target, fragment)]
    check(not broken, "broken links:\n" + "\n".join(broken))
    test.prove(f"{len(found)} links lead to a file, and to a heading if they name one")


def test_pages_named_in_code_and_messages_exist(test):
    found = [(file, *match) for file in files("*.rs", "*.py", "*.sh", "*.java", "*.toml", "*.yml", "*.md", "Dockerfile", "packaging")
             for match in NAMED_PAGE.findall(re.sub(r"\\\n *", "", file.read_text("utf-8")))]
    check(any(title for _, _, title in found), "no message that quotes a section was found")
    broken = [f"{file.relative_to(ROOT)}: {page} {title}" for file, page, title in found if not leads_somewhere(ROOT / page, anchor(title))]
    check(not broken, "missing pages:\n" + "\n".join(broken))
    test.prove(f"{len(found)} named pages and sections exist")


def test_the_index_lists_every_page(test):
    index = ROOT / "docs" / "README.md"
    equal(sorted(set(files("docs/*.md")) - {index, *(target for _, target, _ in links(index))}), [], "pages that docs/README.md lacks")
    test.prove("docs/README.md links to every page of the manual")


def test_the_manual_has_no_gates_goals_or_commits(test):
    equal([(page.name, word) for page in files("README.md", "docs/*.md") for word in HISTORY.findall(prose(page))], [], "words for bench/README.md")
    test.prove("the README and docs/ name no gate, goal or commit")
