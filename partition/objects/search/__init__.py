"""The indexes behind `ctx.objects.search`, which cover all partitions of a group.

* `keys`: encodes values as bytes that sort like them.
* `sorted_keys`: a sorted set of such keys.
* `search_index`: the sorted sets of one kind, which every replica keeps up to date.
* `selection`: a search's conditions as ranges of keys, and the scan that finds their objects.

`partition.features.search` combines the results of all groups.
"""
