"""Runs programs by the names of the Java classes that RocketMQ's guides pass to tools.sh."""

import os
import runpy
import sys

from ledgermq.process.daemon import apply_java_opt

_MODULES = {
    "org.apache.rocketmq.example.quickstart.Producer": "ledgermq.examples.quickstart_producer",
    "org.apache.rocketmq.example.quickstart.Consumer": "ledgermq.examples.quickstart_consumer",
    "org.apache.rocketmq.tools.command.MQAdminStartup": "ledgermq.admin.mqadmin",
}


def main() -> None:
    """Run the program named by the first argument with the others."""
    name = "".join(sys.argv[1:2])
    if name not in _MODULES:
        known = "".join(f"  {known}\n" for known in _MODULES)
        sys.stderr.write(
            f"tools.sh has no program '{name}', only:\n{known}It cannot run Java classes.\n"
        )
        sys.exit(2)
    # Its memory options need no warning here: they are for servers.
    apply_java_opt(os.environ)
    del sys.argv[1]
    runpy.run_module(_MODULES[name], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
