// Package monitor serves a web page and Prometheus metrics for all groups under a prefix, and tells KEDA how many
// replicas a fleet needs. The monitor is not a member of any group.
//
// [Groups] follows all groups with one watch. [Hubs] queries each event hub for the ends of its partitions at most
// every 30 s.
package monitor
