"""`mqproxy`: command line options, boot line, signals."""

import logging
import sys
from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path

from ledgermq.remoting.process.program import Program

from .app import ProxyApp
from .config import ProxyConfig, load

_HELP = """usage: mqproxy [-c <arg>] [-h] [-m] [-n <arg>] [-p] [-pc <arg>] [-pm <arg>] [-v]
 -c,--configFile <arg>        Proxy config properties file, or RocketMQ's rmq-proxy.json
 -h,--help                    Print help
 -m,--printImportantConfig    Print important config items
 -n,--namesrvAddr <arg>       Name server address list, eg: '192.168.0.1:9876;192.168.0.2:9876'
 -p,--printConfigItem         Print all config items
 -pc,--proxyConfigPath <arg>  The same as -c
 -pm,--proxyMode <arg>        Accepted for compatibility; always cluster
 -v,--version                 Print the version

It takes the gRPC clients of RocketMQ 5, with TLS and without, on port 8081.

Examples:
 mqproxy -n localhost:9876                all defaults
 mqproxy -c conf/dledger/proxy.conf       with a file
 nohup mqproxy -n localhost:9876 &        keep running after the terminal is closed
 mqproxy -c conf/dledger/proxy.conf -p    print every key, its value and its source
Log: proxy.log in $ROCKETMQ_LOG_HOME, or in ~/logs/rocketmqlogs. Keys: docs/clients.md.
"""


def main(arguments: Sequence[str] | None = None) -> None:
    """Run an endpoint until SIGTERM or SIGINT; exit codes: 0 stopped, 1 failed, 2 bad usage."""
    parser = _PROGRAM.parser()
    parser.add_argument("-pc", "-proxyConfigPath", "--proxyConfigPath", dest="config")
    parser.add_argument("-pm", "-proxyMode", "--proxyMode", dest="mode")
    parser.add_argument("-bc", "-brokerConfigPath", "--brokerConfigPath", dest="broker_config")
    sys.exit(_PROGRAM.run(arguments, parser))


def _configure(options: Namespace) -> tuple[ProxyConfig, list[str]]:
    overrides = {"proxyMode": options.mode, "namesrvAddr": options.namesrv}
    path = Path(options.config) if options.config else None
    config, warnings = load(path, {key: text for key, text in overrides.items() if text})
    if options.broker_config:
        warnings.append("-bc has no effect: brokers are processes of their own. Run mqbroker -c")
    return config, warnings


def _boot_line(config: ProxyConfig, address: str) -> str:
    return (
        f"rocketmq-proxy startup successfully, address {address}"
        f" and name server is {';'.join(config.name_servers)}"
    )


_PROGRAM = Program(
    name="mqproxy",
    help=_HELP,
    important=("grpcServerPort", "bindAddress", "namesrvAddr", "rocketMQClusterName"),
    log_file="proxy.log",
    # By name: this module runs as "__main__" under `python -m`.
    log=logging.getLogger("ledgermq.proxy"),
    configure=_configure,
    make_server=ProxyApp,
    boot_line=_boot_line,
)


if __name__ == "__main__":
    main()
