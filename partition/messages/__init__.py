"""The records that partition groups send each other. They are stored, so their encodings are fixed."""
