"""A leader's version confirms settings only while nothing that they depend on has changed."""

import asyncio

from ledgermq.proxy import metadata
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.settings_versions import SettingsVersions, Source

READ = Source({"a": "1", "b": "7"}, 1000)


def after(*sources):
    versions = SettingsVersions()
    for source in (READ, *sources):
        versions.add(source)
    return versions


def test_the_leader_with_the_oldest_response_decides():
    assert after(Source({"a": "1"}, 5000)).confirmed_ms(READ) == 1000
    assert after(Source({"a": "1"}, 5000), Source({"b": "7"}, 4000)).confirmed_ms(READ) == 4000


def test_another_version_or_route_confirms_nothing():
    assert after(Source({"a": "1", "b": "8"}, 5000)).confirmed_ms(READ) == 1000
    versions = after(READ._replace(asked_ms=5000))
    versions.routes_changed(1000)
    assert versions.confirmed_ms(READ) == 1000


def test_settings_are_read_again_after_a_minute():
    assert after(READ._replace(asked_ms=999_000)).confirmed_ms(READ) == 61_000


async def test_one_early_refresh_confirms_the_other_settings(monkeypatch):
    async def read(known):
        reads.append(now_ms)
        known.value, known.source = "settings", READ._replace(asked_ms=now_ms)
        cache._versions.add(known.source)

    now_ms, reads, keys = 1000, [], [("topic", str(n)) for n in range(50)]
    monkeypatch.setattr(metadata, "mono_ms", lambda: now_ms)
    cache = metadata.Metadata(ProxyConfig(), None, None)
    for key in keys:
        await cache._get(key, read, 1000)
    reads.clear()
    while (now_ms := now_ms + 500) < 20_000:
        assert all(cache._cached(key, read) for key in keys)
        await asyncio.sleep(0.001)
    await cache.close()
    assert len(reads) < 20
