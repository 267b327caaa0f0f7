package etcdtest

import (
	"reflect"
	"sync"

	"go.etcd.io/etcd/server/v3/etcdserver"
)

// Commands that make a part of an etcd node wait, and that end the wait.
const (
	lockDatabaseCommand   = "lock database"
	unlockDatabaseCommand = "unlock database"
	lockWALCommand        = "lock wal"
	unlockWALCommand      = "unlock wal"
)

// Defragment makes the i-th etcd node behave as during a defragmentation, until finish is called. A test's database is
// too small for a real one to take long, so the node only holds the locks that block its reads and writes.
func (p *Processes) Defragment(i int) (finish func()) {
	p.all[i].sendCommand(lockDatabaseCommand)
	return sync.OnceFunc(func() { p.all[i].sendCommand(unlockDatabaseCommand) })
}

// StallDisk blocks the i-th etcd node's Raft loop where it writes the WAL, until resume is called. Unlike a real stall,
// it does not block the commits of the database, and begins even if there is nothing to write.
func (p *Processes) StallDisk(i int) (resume func()) {
	p.all[i].sendCommand(lockWALCommand)
	return sync.OnceFunc(func() { p.all[i].sendCommand(unlockWALCommand) })
}

// runStallCommand runs in the etcd node's process. It ignores other commands.
func runStallCommand(server *etcdserver.EtcdServer, command string) {
	switch command {
	case lockDatabaseCommand:
		server.Backend().BatchTx().LockOutsideApply()
		readLockOf(server).Lock()
	case unlockDatabaseCommand:
		readLockOf(server).Unlock()
		server.Backend().BatchTx().Unlock()
	case lockWALCommand:
		walLockOf(server).Lock()
	case unlockWALCommand:
		walLockOf(server).Unlock()
	}
}

func readLockOf(server *etcdserver.EtcdServer) sync.Locker {
	return server.Backend().ReadTx().(sync.Locker) //nolint:forcetypeassert // If etcd changes, the node must crash.
}

// walLockOf returns the lock around each write to the WAL. etcd has no hook there, except in a build with failpoints.
// If it renames one of these private fields, the node crashes.
func walLockOf(server *etcdserver.EtcdServer) sync.Locker {
	storage := reflect.ValueOf(server).Elem().FieldByName("r").FieldByName("storage").Elem().Elem()
	lock := storage.FieldByName("mux")
	if lock.Type() != reflect.TypeFor[sync.RWMutex]() {
		panic("etcdtest: want a sync.RWMutex around etcd's WAL, found " + lock.Type().String())
	}

	return (*sync.RWMutex)(lock.Addr().UnsafePointer())
}
