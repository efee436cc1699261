"""The handlers of requests, by subject; `@serves` registers each for its request code."""
