// Package top implements "tenure top", the live view of a group. It follows the group with one watch and does not poll
// etcd. While etcd is unreachable, the view shows the last known state and its time.
package top
