"""A page that is gone holds nothing that its player has given up, and a live one keeps everything."""

import pytest

from tests.support.screens import Screen, new_mesh


def two_pages():
    mesh = new_mesh()
    ann, former, page = (Screen(mesh, user) for user in ("ann", "bob", "bob"))
    name = ann.join("table").name
    former.join("table")
    return ann, former, page, name


def members(screen, name):
    return screen.call("room.who", room=name).result["members"]


@pytest.mark.parametrize("rejoins", [True, False])
@pytest.mark.parametrize("by_kind", [True, False])
def test_a_leave_frees_the_seat_of_a_former_page(rejoins, by_kind):
    ann, former, page, name = two_pages()
    former.drop()
    if rejoins:
        page.join(name)
    page.call("room.leave", room="table" if by_kind else name)
    assert members(ann, name) == ["ann"]
    former.resume()
    assert former.story == ["+bob", "removed"]


def test_a_player_who_left_after_a_reload_may_return_to_a_started_match():
    ann, former, page, name = two_pages()
    ann.call("table.do", room=name, script="start")
    former.drop()
    page.join(name)
    page.call("room.leave", room=name)
    assert page.seen[page.join(name)] == ["+bob"]


def test_a_logout_frees_the_seat_and_the_slot_of_a_former_page():
    ann, former, page, name = two_pages()
    page.drop()
    former.drop()
    page.resume()
    page.call("logout")
    assert members(ann, name) == ["ann"]
    assert sum(group.sessions.players for group in ann.mesh.members) == 1


@pytest.mark.parametrize(("returns", "expected"), [(True, ["ann", "bob"]), (False, ["ann"])])
def test_a_logout_gives_an_interrupted_tab_time_to_return(returns, expected):
    ann, other_tab, page, name = two_pages()
    other_tab.drop()
    page.call("logout")
    ann.mesh.tick(10)
    if returns:
        other_tab.resume()
    ann.mesh.tick(10)
    ann.mesh.drain()
    assert members(ann, name) == expected


def test_a_live_tab_keeps_playing():
    ann, other_tab, page, name = two_pages()
    page.join(name)
    page.call("room.leave", room=name)
    page.call("logout")
    other_tab.call("table.do", room=name, script="send here")
    assert other_tab.story == ["+bob", "here"]
    assert members(ann, name) == ["ann", "bob"]
