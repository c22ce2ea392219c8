# `make docs` builds the site. Page paths are relative to the repository, not to docs/ (see docs/site_hooks.py).
site_name: Boreal
site_dir: build/site
use_directory_urls: false  # so that the site can be read from disk
hooks: [docs/site_hooks.py]
extra_css: [docs/site.css]

theme:
  name: readthedocs
  highlightjs: false  # it would be loaded from a CDN

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
  - Overview: README.md
  - Contents: docs/index.md
  - Tutorial:
      - docs/tutorial/first-node.md
      - docs/tutorial/failover.md
      - docs/tutorial/history-and-cdc.md
      - docs/tutorial/testing.md
      - docs/tutorial/dsql.md
  - Guides:
      - docs/guides/install.md
      - docs/guides/production.md
      - docs/guides/serve.md
      - docs/guides/fleet.md
      - docs/guides/deploy.md
      - docs/guides/connect.md
      - docs/guides/from-postgresql.md
      - docs/guides/cdc.md
      - docs/guides/history.md
      - docs/guides/as-of.md
      - docs/guides/branches.md
      - docs/guides/console.md
      - docs/guides/http-sql.md
      - docs/guides/analytics.md
      - docs/guides/vectors.md
      - docs/guides/mcp.md
      - docs/guides/backups.md
      - docs/guides/monitor.md
      - docs/guides/disk-space.md
      - docs/guides/scale-out.md
      - docs/guides/usage.md
      - docs/guides/troubleshoot.md
      - docs/guides/secure.md
      - docs/guides/encryption.md
      - docs/guides/erasure.md
      - docs/guides/isolation.md
  - Concepts:
      - docs/concepts/transactions.md
      - docs/concepts/regions.md
      - docs/concepts/journal.md
      - docs/concepts/glossary.md
  - Reference:
      - docs/reference/compatibility.md
      - docs/reference/differences.md
      - docs/reference/newer-ddl.md
      - docs/reference/locales.md
      - docs/reference/routines.md
      - docs/reference/dsql.md
      - docs/reference/dsql-rules.md
      - docs/reference/commands.md
      - docs/reference/api.md
      - docs/reference/settings.md
      - docs/reference/metrics.md
      - docs/reference/errors.md
      - docs/reference/sys.md
      - docs/reference/install.md
      - docs/reference/hosts.md
      - docs/reference/upgrades.md
      - docs/reference/serve.md
      - docs/reference/fleet.md
      - docs/reference/quotas.md
      - docs/reference/backups.md
      - docs/reference/restore.md
      - docs/reference/recovery.md
      - docs/reference/monitor.md
      - docs/reference/console.md
      - docs/reference/memory.md
      - docs/reference/troubleshoot.md
      - docs/reference/corruption.md
      - docs/reference/connections.md
      - docs/reference/authentication.md
      - docs/reference/iam.md
      - docs/reference/secure.md
      - docs/reference/import.md
      - docs/reference/change-streams.md
      - docs/reference/webhooks.md
      - docs/reference/logical-replication.md
      - docs/reference/kinesis.md
      - docs/reference/history.md
      - docs/reference/as-of.md
      - docs/reference/branches.md
      - docs/reference/http-sql.md
      - docs/reference/analytics.md
      - docs/reference/vectors.md
      - docs/reference/mcp.md
      - docs/reference/disk-space.md
      - docs/reference/scale-out.md
      - docs/reference/processes.md
      - docs/reference/usage.md
      - docs/reference/encryption.md
      - docs/reference/erasure.md
      - docs/reference/isolation.md
      - docs/reference/benchmarks.md
      - docs/reference/optimizations.md
      - docs/reference/optimization-gains.md
  - Internals:
      - docs/internals/architecture.md
      - docs/internals/statement-execution.md
      - docs/internals/storage.md
      - docs/internals/consensus.md
      - docs/internals/deletion.md
      - docs/internals/testing.md
      - docs/internals/optimizations.md
      - docs/internals/failure-scenarios.md
      - docs/internals/experiments.md
      - docs/internals/capacity.md
      - docs/internals/measurements.md
  - Project:
      - CHANGELOG.md
      - CONTRIBUTING.md
      - SECURITY.md
      - docs/guides/advisory.md

# The Markdown files next to the code are reached through links.
not_in_nav: |
  /*/**/*.md
  !/docs/**/*.md
