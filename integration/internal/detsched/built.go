package detsched

// Enabled reports whether this program was built with the edits, one of which sets it to true.
const Enabled = false
