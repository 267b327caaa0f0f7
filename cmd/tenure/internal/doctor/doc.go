// Package doctor checks an etcd cluster and the groups in it, and suggests a fix for each finding. The keys that it
// writes belong to no group and are deleted afterwards.
package doctor
