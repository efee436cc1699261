"""RocketMQ's remoting protocol: frames, commands, headers, bodies, messages and connections."""
