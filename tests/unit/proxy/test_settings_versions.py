"""A leader's version confirms settings only while nothing that they depend on has changed."""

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
