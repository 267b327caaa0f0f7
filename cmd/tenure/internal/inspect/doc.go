// Package inspect turns a group's records into the data that the commands and the monitor's page display. A [View]
// holds the partitions, members and summary of one snapshot. All commands render views, so they give the same answers
// in the same words. The package also formats tables and lists the changes between two snapshots.
//
// [View.Findings] is the only place that decides what is wrong with a group and what to do about it. Every screen
// prints its texts.
//
// Ages compare the local clock with the clock of the machine that wrote the record. They are informational, and no
// finding depends on them.
package inspect
