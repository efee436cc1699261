"""The drop-in that follows from a server's configuration file. No I/O."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from ledgermq.base.config.keys import Apply
from ledgermq.client.profile import PROFILE_VARIABLE

from .confs import DASHBOARD_CONF, home_of, kind_of, own_folder
from .keys import names_of

# systemd reads drop-ins in the order of their names, so an operator's own ones take precedence.
FILE: Final = "10-ledgermq.conf"


def outside(name: str, values: Mapping[str, str], rule: Apply) -> dict[str, Path]:
    """Return by key the folders of this rule in which the server's unit lets it write nothing."""
    paths = {key: Path(values[key]) for key in names_of(kind_of(name), rule) if key in values}
    return {
        key: path
        for key, path in paths.items()
        if path.is_absolute()
        and not any(map(path.parent.is_relative_to, paths.values()))
        and not path.is_relative_to(home_of(name))
    }


def text_of(name: str, values: Mapping[str, str]) -> bytes | None:
    """Return the drop-in for the server with this file; None if it needs none."""
    stores = outside(name, values, Apply.STORE_FOLDER).values()
    written = [own_folder(name, store) for store in stores]
    written += outside(name, values, Apply.SHARED_FOLDER).values()
    # The "-" lets a broker start while its archive is not mounted.
    service = [f"ReadWritePaths={_quoted(f'-{path}')}" for path in written]
    if name == DASHBOARD_CONF and (profile := values.get(PROFILE_VARIABLE)):
        service.append(f"Environment={_quoted(f'{PROFILE_VARIABLE}={profile}')}")
    lines = [
        f"# ledgermq writes this file again from {name}. Put your own lines into another one.",
        "[Unit]",
        *(f"RequiresMountsFor={_quoted(str(path))}" for path in stores),
        "[Service]",
        *service,
    ]
    return "".join(f"{x}\n" for x in lines).encode(errors="surrogateescape") if service else None


def _quoted(text: str) -> str:
    return json.dumps(text.replace("%", "%%"), ensure_ascii=False)
