"""Access to PostgreSQL, where committed objects are archived.

* The database: `connection`, `schema` with its `migrations`, and `tables`. `ownership` restricts it to one
  cluster, and `durability` and `pooler` check its settings.
* Its contents: `eras` and `ranges` per partition group, and `counts`. `world` and `outbox_state` find a
  consistent state for a recovery, and `backup_file` reads a backup. `view_schemas` locates the SQL views.
* Without the database: `checkpoints` keep the groups on the nodes' disks, and `replacement` names a new one.
* The embedded server, used unless a DSN is configured: `embedded`, with `account`, `lock`, `loopback` and
  `orphans`. `programs` finds PostgreSQL's binaries, `fetch` downloads them with `conda`, and `dump_programs`
  picks those for backups.
"""
