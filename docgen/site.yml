# The configuration of Zensical. site.py adds the language, and copies the pages beside it.
site_name: ledgermq
use_directory_urls: false
theme:
  font: false
  logo: theme/logo.svg
  favicon: theme/logo.svg
  features: [content.code.copy, navigation.footer, navigation.tabs, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}
# Otherwise the plugin `offline` loads this file from the internet.
extra: {polyfills: [theme/iframe-worker.js]}
extra_css: [theme/style.css]
validation: {invalid_links: true, invalid_link_anchors: true}
markdown_extensions:
  - admonition
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  # The same anchors as on GitHub, also for Chinese headings.
  - toc: {permalink: true, toc_depth: 3, slugify: {object: pymdownx.slugs.slugify, kwds: {case: lower}}}
plugins:
  - search
  - offline
  - mkdocstrings:
      handlers:
        python:
          options:
            heading_level: 3
            show_root_heading: true
            show_source: false
            show_bases: false
            inherited_members: true
            merge_init_into_class: true
            separate_signature: true
            show_signature_annotations: true
            members_order: source
            docstring_section_style: list
            docstring_options: {warn_unknown_params: false, warn_missing_types: false}
            extensions: [docgen.docstrings]
            filters: ["!^_"]
nav:
  - Getting started: [index.md, installation.md, quickstart.md]
  - Guides:
      - Programs:
          [python.md, outbox.md, transactions.md, django.md, celery.md, clients.md, keys.md, lite.md,
           leases.md, drills.md, chaos.md, raft.md]
      - Clusters:
          [deploy.md, by-hand.md, containers.md, security.md, failover.md, relay.md, site-loss.md, migrate.md]
      - Operations:
          [operate.md, dashboard.md, upgrade.md, membership.md, backup.md, archive.md, retention.md,
           scale.md, troubleshooting.md]
  - Concepts: [concepts.md, guarantees.md, performance.md]
  - Reference:
      [reference/commands.md, reference/python-api.md, reference/raft-api.md, config.md,
       reference/environment.md, reference/metrics.md, reference/limits.md, reference/topics.md,
       reference/helm-chart.md, reference/web-consoles.md, reference/differences.md,
       reference/known-faults.md, changelog.md]
  - Internals:
      - contributing.md
      - security-policy.md
      - internals/architecture.md
      - internals/extending.md
      - internals/glossary.md
      - internals/testing.md
      - internals/performance.md
      - internals/formats.md
      - reference/archive-format.md
chinese:
  Getting started: 入门
  Guides: 指南
  Programs: 程序
  Clusters: 集群
  Operations: 运维
  Concepts: 概念
  Reference: 参考
  Internals: 内部实现
