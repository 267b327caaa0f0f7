// Package lost tests running fleets whose etcd comes back empty, in virtual time. The simulation combines that with
// other faults.
package lost
