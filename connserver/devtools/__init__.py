"""Tools for game developers: the development server, project templates, client types, docs and benchmarks."""
