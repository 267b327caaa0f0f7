// Package operatorcmd has the commands with which an operator inspects and controls a fleet: group, member, partition,
// checkpoint, event, top, doctor and monitor. A command's files are named after it.
package operatorcmd
