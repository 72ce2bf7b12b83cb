"""SQL over the game data: `process` keeps the views up to date, and `operations` queries them.

`restricted_query` confines an operator's query, and `csv_format` formats its result for spreadsheets.
"""
