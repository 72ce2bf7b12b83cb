"""Leads from a plugin's directory to the `PluginTable`, and refuses mistakes with their file and line.

1. `loader` imports the code that plugin.toml names. `classic` adapts modules of the original
   ConnServer, and `partition.native` C++ libraries.
2. `assembly` builds the table, with one `*_assembly` module for each sort of declaration. `signatures` reads
   the parameters of handlers. `class_methods` loads the methods of all classes, and `callers` fills `caller`.
3. `mistakes`, `idle_declarations`, `class_attributes`, `generator_checks` and `undeployed_files` find what
   would fail later.

Whether a version fits the stored data is decided in `partition.versions`.
"""
