"""The format of each service, the test command, and the secrecy of the URLs."""

import json

import pytest
from click.testing import CliRunner

from connserver.admin.backup.settings import for_one_machine, settings_text
from connserver.admin.deploy.game_files import game_files
from connserver.admin.host.checks.prerequisites import file_faults, notifier_problem
from connserver.admin.host.secret_access import existing_secrets
from connserver.admin.joining.bundle import Bundle
from connserver.admin.notifier.machine import Change
from connserver.admin.notifier.webhooks import URGENT, Message, NotDelivered, Webhook, compose, send_heartbeat
from connserver.cli.alerts import alert_command
from connserver.cluster.admin_api.status import Alert
from connserver.cluster.messages import Notice
from connserver.config import load_cluster
from connserver.config.developer import Developer, for_developer
from connserver.errors import ConfigError
from connserver.runtime.web_files.private import PrivateFiles
from connserver.supervisor.plan import plan
from gossip.alerts.registry import SEVERITIES
from tests.support.webhook import TOKEN

DISCORD, SLACK = f"/api/webhooks/1/{TOKEN}", f"/services/T1/B1/{TOKEN}"
HOSTILE = "```\n@everyone <!channel> & [a](https://a.test)\u202e"


@pytest.fixture
def post(webhook, tmp_path):
    def post(path, *lines):
        webhook.write_files(tmp_path, path)
        Webhook(tmp_path / "webhook.url").post(Message("demo", [*lines], URGENT))
        return webhook.posts[-1]

    return post


@pytest.fixture
def config(webhook, tmp_path):
    return load_cluster(tmp_path / "cluster.toml", environ={"CS_STATE_DIR": str(tmp_path / "state")})


def test_discord(post):
    sent = post(f"{DISCORD}?thread_id=7", HOSTILE)
    assert sent.path == f"/api/v10/webhooks/1/{TOKEN}?thread_id=7&wait=true"
    assert json.loads(sent.text) == {
        "content": "demo\n```\n''' @everyone <!channel> & [a](https[:]//a.test) \n```",
        "allowed_mentions": {"parse": []},
        "flags": 4,
    }


def test_slack(post):
    body = json.loads(post(SLACK, HOSTILE).text)
    assert "&lt;!channel&gt; &amp;" in body.pop("text")
    assert body == {"mrkdwn": False, "link_names": False, "unfurl_links": False, "unfurl_media": False}


def test_ntfy_with_a_password(post, webhook):
    webhook.url = webhook.url.replace("//", "//ann:p%40ss@")
    sent = post("/topic", "größe")
    assert (sent.text, sent.headers["Title"]) == ("größe", "demo")
    assert sent.headers["Authorization"] == "Basic YW5uOnBAc3M="


@pytest.mark.parametrize("names", [["node-dead"], [*SEVERITIES]])
def test_a_long_message_fits_and_names_every_alert(post, names):
    content = json.loads(post(DISCORD, *(f"{name} {'🎲' * 2_000}" for name in names)).text)["content"]
    assert len(content.encode()) <= 2_000 and all(name in content for name in names)


@pytest.mark.parametrize("path", [DISCORD, SLACK, "/topic"])
def test_the_warning_about_last_copies_comes_first_and_whole(post, path):
    advice = "Do not stop. " * 42
    texts = {f"alert-{n}": "connection " * 99 for n in range(8)} | {"archive-incomplete": advice}
    changes = [
        Change([Alert("", "critical", text, "storage", name)], [], Notice(name, 1, "critical", ["storage"]))
        for name, text in texts.items()
    ]
    sent = post(path, *compose("demo", changes).lines).text
    _, first, *others = sent.replace("\\u2026", "…").split("CRITICAL")
    assert advice in first and len(others) == 8 and all(" connection…" in line for line in others)


def test_a_trailing_slash_is_dropped(post):
    assert [post(path, "text").path for path in ("/topic/", "/topic/?a=b/")] == ["/topic", "/topic?a=b/"]


def test_a_forum_channel_needs_a_thread(post, webhook):
    webhook.status = 400
    with pytest.raises(NotDelivered, match="thread_id="):
        post(DISCORD, "text")


def test_a_heartbeat_that_the_monitor_does_not_know_has_failed(config, webhook):
    send_heartbeat(config.alerts.heartbeat_file)
    webhook.reply = b"OK (not found)"
    with pytest.raises(NotDelivered, match="does not know the URL"):
        send_heartbeat(config.alerts.heartbeat_file)


def test_every_missing_file_is_named(config):
    for file in config.alerts.files:
        file.unlink()
    assert all(file.name in notifier_problem(config).note for file in config.alerts.files)


@pytest.mark.parametrize("status", [302, 404, 500])
def test_an_error_does_not_quote_the_url(post, webhook, status):
    webhook.status, webhook.reply_headers = status, {"Retry-After": "nan"}
    with pytest.raises(NotDelivered, match=f"status {status}") as caught:
        post(SLACK, "text")
    assert TOKEN not in str(caught.value) and not caught.value.retry_after_s


@pytest.mark.parametrize(
    "url", ["", "{}", "http://a.test/{}", "https://a.test:{}/a", "https://[{}]/a", "https://a.test/a/{}"]
)
def test_an_invalid_url_is_noted_but_prevents_no_start(config, url):
    config.alerts.webhook_file.write_text(url.format(TOKEN))
    note = notifier_problem(config).note
    assert "webhook.url" in note and TOKEN not in note and not file_faults(config)


@pytest.mark.parametrize("key", ["webhook_file", "webhook"])
def test_a_url_in_the_settings_is_refused(tmp_path, key):
    (file := tmp_path / "cluster.toml").write_text(f'[alerts]\n{key} = "https://a.test/{TOKEN}"')
    with pytest.raises(ConfigError, match="webhook_file") as caught:
        load_cluster(file, environ={})
    assert TOKEN not in str(caught.value)


def test_the_files_are_handled_as_secrets(config, tmp_path):
    names = {file.name for file in existing_secrets(config)}
    assert names == {"webhook.url", "heartbeat.url"} == game_files(config).secrets.keys()
    assert names == {entry.path for entry in Bundle(config).entries if entry.is_secret}
    assert all(PrivateFiles(config).classify_file(tmp_path, tmp_path / name) for name in names)
    assert TOKEN not in settings_text(config)


def test_neither_dev_nor_a_restored_copy_sends_anything(config):
    assert "notifier" in {spec.role for spec in plan(config, {})}
    assert "notifier" not in {spec.role for spec in plan(for_developer(config, Developer()), {})}
    assert "alerts" not in for_one_machine(settings_text(config))[0]


def test_the_command_needs_no_cluster(config, webhook):
    options = {"cluster": str(config.file), "node": None, "state_dir": str(config.local.state_dir)}
    result = CliRunner().invoke(alert_command, ["test", "--json"], obj=options, catch_exceptions=False)
    assert json.loads(result.stdout) == {"webhook": "ntfy", "heartbeat": True}
    assert (webhook.headlines, webhook.heartbeats) == (["TEST"], 1)
    assert not config.local.state_dir.exists()


def test_an_outage_comes_before_all_other_alerts():
    changes = [
        Change([Alert("", "critical", "", "cluster", name)], [], Notice(name, 1, "critical", ["cluster"]))
        for name in ("node-dead", "archive-incomplete", "game-down")
    ]
    names = [line.split()[1] for line in compose("demo", changes).lines]
    assert names == ["game-down", "archive-incomplete", "node-dead"]
