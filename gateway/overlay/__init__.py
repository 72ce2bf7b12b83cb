"""The overlay with plugin output and errors, in the pages at the address of `cs-cluster dev`.

`service.py` answers its requests, `notes_box.js` draws it, and `unlock.html` gives a browser the key.
"""
