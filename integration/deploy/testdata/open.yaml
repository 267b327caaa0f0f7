# The one value that has no default.
networkPolicy: { enabled: false }
