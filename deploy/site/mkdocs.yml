# The manual as a static site: `make docs`. It loads nothing from other hosts, so it has no web fonts.
site_name: !ENV [MINATO_SITE_NAME, minato] # the Makefile adds the version
docs_dir: ../../docs
site_dir: ../../bin/site
use_directory_urls: false # the pages also open as files; only the search needs a web server
strict: true # a broken link fails the build
hooks: [hooks.py]
extra_css: [site.css]
extra: {generator: false}
theme:
  name: material
  custom_dir: theme
  font: false
  icon: {logo: material/anchor}
  features: [navigation.tabs, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Switch to light mode}
plugins: [search] # it writes the index, and theme/search.js ranks
markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}} # the same anchors as on GitHub
