"""Everything about one client connection, from bytes to requests and back.

`client_protocol` is the connection's asyncio protocol, and owns the other objects. `client_reader` decrypts
received bytes and has `framer` split them into messages. `connection_machine` decides what follows from each
message, and `client_writer` sends the output. `client_address` applies the connection limits, and
`http_client` answers HTTP requests.
"""
