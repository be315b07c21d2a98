"""The console in a real browser: `fake` is a server with made-up clusters, `browser` starts Chromium."""
