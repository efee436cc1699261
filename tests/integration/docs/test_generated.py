"""The reference pages say what the code says. The job `site` also builds the site."""

from docgen import reference


def test_generated_files_are_current() -> None:
    files = reference.generated_files().items()
    outdated = [path for path, text in files if path.read_text("utf-8") != text]
    assert not outdated, "run ./test.sh site, and commit the result"
