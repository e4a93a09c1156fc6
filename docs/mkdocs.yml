# The settings of the site, for Zensical. build.py appends `nav`, which it reads from README.md.
site_name: Leasehold
site_description: A distributed lock with fencing tokens and a fair queue

# `repo_url` and the default fonts would make every page send requests to other hosts.
theme:
  font: false
  icon:
    logo: lucide/lock-keyhole
  features:
    - content.code.copy
    - content.tabs.link
    - navigation.footer
    - navigation.sections
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

extra_css:
  - site.css

validation:
  invalid_links: true
  invalid_link_anchors: true

markdown_extensions:
  - tables
  - toc:
      permalink: true
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify
        kwds:
          case: lower
  - pymdownx.blocks.tab:
      alternate_style: true
  - pymdownx.highlight
  - pymdownx.superfences
