"""Where the entities and instances of a world are stored."""

from partition.features.worlds.layout import place_of
from partition.features.worlds.records import HANDOVER, body_id, instance_id, locator_id
from partition.objects.record_ids import record_id

__all__ = ["HANDOVER", "body_id", "instance_id", "locator_id", "place_of", "record_id"]
