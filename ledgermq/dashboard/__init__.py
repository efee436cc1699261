"""The dashboard: a cluster in the browser, live. Needs the extra `ledgermq[dashboard]`.

`watch` asks the brokers and keeps the last hour; `story` turns the changes into events.
A function in `pages/` makes a `view.Page` out of blocks such as `Table` and `Chart`; it writes no
HTML. `server` renders the page with `templates/`, and sends it again when it has changed:
`static/live.js` brings the changes into the open page.
All texts are in `texts.toml`, in two languages.
"""
