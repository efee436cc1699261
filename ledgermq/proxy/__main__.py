"""`mqproxy`: command line options, boot line, signals."""

import sys
from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path
from typing import override

from ledgermq.process.daemon import tune_malloc
from ledgermq.process.program import OnePortProgram
from ledgermq.process.reading import Reading
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.message.compression import missing_libraries

from .app import ProxyApp
from .config import ProxyConfig, default_file, read_config, relay_keys

_HELP = """usage: mqproxy [-c <arg>] [-h] [-m] [-n <arg>] [-p] [-pc <arg>] [-pm <arg>] [-v]
 -c,--configFile <arg>        Proxy config properties file, or RocketMQ's rmq-proxy.json
 -h,--help                    Print help
 -m,--printImportantConfig    Print important config items
 -n,--namesrvAddr <arg>       Name server address list, eg: '192.168.0.1:9876;192.168.0.2:9876'
 -p,--printConfigItem         Print all config items
 -pc,--proxyConfigPath <arg>  The same as -c
 -pm,--proxyMode <arg>        Accepted for compatibility; always cluster
 --remoting-port <arg>        Relay classic clients on this port; without a file, serve no gRPC
 --remoting-address <arg>     HOST[:PORT] at which they reach that port, if it is forwarded
 -v,--version                 Print the version
 --check-access               Exit with 1 unless there are accounts or a bindAddress

It serves the gRPC clients of RocketMQ 5, with TLS and without, on port 8081.
Without -c it reads $ROCKETMQ_HOME/conf/rmq-proxy.json, if that file exists.

Examples:
 mqproxy -n localhost:9876                all defaults
 mqproxy -n mq:9876 --remoting-port 8080  classic clients use port 8080 as their name server
 mqproxy -c conf/dledger/proxy.conf       with a file
 nohup mqproxy -n localhost:9876 &        keep running after the terminal is closed
 mqproxy -c conf/dledger/proxy.conf -p    print every key, its value and its source
Log: proxy.log in $ROCKETMQ_LOG_HOME, or in ~/logs/rocketmqlogs. Keys: docs/config.md.
"""


def main(arguments: Sequence[str] | None = None) -> None:
    """Run mqproxy until SIGTERM or SIGINT; exit codes: 0 stopped, 1 failed, 2 bad usage."""
    sys.exit(_Endpoint().run(arguments))


class _Endpoint(OnePortProgram[ProxyConfig]):
    def __init__(self) -> None:
        super().__init__("proxy", _HELP)
        add = self.parser.add_argument
        add("-pc", "-proxyConfigPath", "--proxyConfigPath", dest="config")
        add("-pm", "-proxyMode", "--proxyMode", dest="mode")
        add("-bc", "-brokerConfigPath", "--brokerConfigPath", dest="broker_config")
        add("--remoting-port")
        add("--remoting-address")

    @override
    def read(self, path: Path | None, options: Namespace) -> Reading[ProxyConfig]:
        path = path or default_file()
        overrides = {
            "proxyMode": options.mode,
            "namesrvAddr": options.namesrv,
            "remotingAccessAddr": options.remoting_address,
            **relay_keys(options.remoting_port, has_file=path is not None),
        }
        reading = read_config(path, {k: text for k, text in overrides.items() if text})
        if options.broker_config:
            reading.warnings.append(
                "-bc has no effect: brokers are processes of their own. Run mqbroker -c"
            )
        return reading

    @override
    def prepare(self, reading: Reading[ProxyConfig]) -> None:
        if reading.config.enable_remoting_relay:  # it copies whole reads, as a broker does
            tune_malloc()
        if reading.config.enable_grpc and (missing := missing_libraries(of_all=True)):
            text = f"this Python lacks {missing}, so gRPC consumers get no message that is"
            self.reporter.warn([f"{text} compressed with it; these become dead letters"])
        super().prepare(reading)

    @override
    def access_warnings(self, config: ProxyConfig, access: Access) -> list[str]:
        # The brokers check the relay's clients, and the relay warns if they do not.
        return super().access_warnings(config, access) if config.enable_grpc else []

    @override
    def make_server(self, config: ProxyConfig) -> ProxyApp:
        return ProxyApp(config)

    @override
    def boot_line(self, config: ProxyConfig, address: str) -> str:
        relay = f"; relay on port {config.remoting_listen_port}"
        return (
            f"rocketmq-proxy startup successfully, address {address}"
            f" and name server is {';'.join(config.name_servers)}"
            f"{relay if config.enable_remoting_relay else ''}"
        )


if __name__ == "__main__":
    main()
