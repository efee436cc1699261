"""The site, opened from the disk in a browser that has no network."""

from pathlib import Path

import pytest
from playwright.sync_api import expect

from docgen import site
from tests.support.browser import browser_page

pytestmark = [pytest.mark.slow, pytest.mark.browser]


def test_search_works_offline_in_both_languages(tmp_path: Path) -> None:
    site.build(tmp_path / "site")
    problems: list[str] = []
    with browser_page(problems) as page:
        page.context.set_offline(True)
        page.goto((tmp_path / "site" / "index.html").as_uri())
        for words, hit in ("cutStatus", "commands.html"), ("灾难恢复", "site-loss.html"):
            page.locator(".md-search__button").click()
            page.get_by_role("combobox").fill(words)
            expect(page.locator(f"a[href*='{hit}?h=']").first).to_be_visible()
            if words == "cutStatus":
                page.keyboard.press("Escape")
                page.get_by_role("link", name="中文").click()
    assert not problems
