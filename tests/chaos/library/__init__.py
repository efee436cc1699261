"""Three processes with a `Node` each, under faults; Porcupine checks their clients' history."""
