"""What the SQL views would show of a snapshot, without a database."""

from collections.abc import Iterable

from connserver.cluster.messages import Image
from connserver.protocol.ids import Groups
from partition.archive.in_flight import InFlight
from partition.sql_views.in_flight import overlay_of


def overlaid_images(snapshot: Iterable[Image], groups: Groups) -> list[Image]:
    """Return all objects of a consistent snapshot as the views show them."""
    images = {image.oid: image for image in snapshot if image.data is not None}
    overlay = overlay_of(InFlight(images.values(), groups), lambda oids: filter(None, map(images.get, oids)))
    images.update((image.oid, image) for image in overlay)
    return [image for image in images.values() if image.data is not None]
