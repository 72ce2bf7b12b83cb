"""The console: a page in the browser for people who run a world.

`cs-cluster console` (`command`) lets the supervisor start the process `console` (`process`), and prints an
address for its page. `server` serves the files in `page` and the operations, `access` decides who may do
what. `operations` is the table of all operations. They call the same functions as the commands; what takes
long runs in `jobs`.
"""
