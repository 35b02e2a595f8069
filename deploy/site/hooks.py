"""Builds the site from the pages as they are in the repository.

The site has docs/README.md and every file that its links lead to, also those outside of docs, such as the examples.
The navigation follows the sections of that page.
"""

import logging
import posixpath
import re
from pathlib import Path
from urllib.parse import unquote

from mkdocs.contrib import search
from mkdocs.structure.files import File, Files

INDEX = "docs/README.md"
FENCE = re.compile(r"^ *```.*?^ *```$", re.M | re.S)
LINK = re.compile(r"\]\(([^)\s:#]+)(?:#[^)]*)?\)")
FRAGMENT = re.compile(r'href="([^":#]*)#([^"]+)"')

log = logging.getLogger("mkdocs.plugins.minato")


def resolve(source, target):
    return posixpath.normpath(posixpath.join(posixpath.dirname(source), target))


def linked_paths(path, text):
    return list(dict.fromkeys(resolve(path, target) for target in LINK.findall(FENCE.sub("", text))))


def site_file(root, path, config):
    file = File(path, str(root), config["site_dir"], False)
    dest = file.dest_uri.removeprefix("docs/") if path.startswith("docs/") else "source/" + file.dest_uri
    if not dest.endswith((".html", ".svg", ".png")):
        dest += ".txt"  # a browser shows it, instead of saving it
    file.dest_uri, file.url, file.abs_dest_path = dest, dest, str(Path(config["site_dir"], dest))
    return file


def navigation(index):
    sections = [{"Home": INDEX}]
    for section in index.split("\n## ")[1:]:
        title, _, text = section.partition("\n")
        sections.append({title: [path for path in linked_paths(INDEX, text) if path.endswith(".md")]})
    return sections


def on_files(files, config):
    root = Path(config["docs_dir"]).parent
    config["nav"] = navigation((root / INDEX).read_text("utf-8"))
    paths = [INDEX]
    for path in paths:  # the list grows; MkDocs reports the links to files that are not in it
        if path.endswith(".md"):
            linked = linked_paths(path, (root / path).read_text("utf-8"))
            paths += [p for p in linked if p not in paths and (root / p).is_file()]
    theme = [f for f in files if not Path(f.abs_src_path).is_relative_to(config["docs_dir"])]
    lunr = File("lunr.js", str(Path(search.__file__).parent / "templates/search"), config["site_dir"], False)
    return Files([site_file(root, path, config) for path in paths] + theme + [lunr])


def on_env(env, config, files):
    """Reports links to missing headings, which MkDocs 1.4 does not check."""
    pages = {f.url: f for f in files.documentation_pages()}
    for url, file in pages.items():
        for target, fragment in FRAGMENT.findall(file.page.content):
            linked = pages.get(resolve(url, target) if target else url)
            if linked and f'id="{unquote(fragment)}"' not in linked.page.content:
                log.warning("%s links to %s#%s, which has no such heading", file.src_uri, linked.src_uri, fragment)
