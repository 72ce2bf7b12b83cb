"""The file of incidents takes any text that an exception can have."""

from partition.process.incident_file import IncidentFile


def test_half_of_a_surrogate_pair_is_escaped(tmp_path):
    incidents = IncidentFile(tmp_path, "n1")
    incidents.report_exception("a job failed", ValueError("cut \ud83d"))
    incidents.flush()
    assert "ValueError: cut \\ud83d" in (tmp_path / "incidents-n1.log").read_text()
