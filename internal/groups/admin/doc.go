// Package admin is what operators do with consumer groups: it lists and watches them, explains their history, sets
// controls, and deletes records. Its functions take a [groups.Store], which needs no lease.
//
// Only the command and tests import it. Rewrites of checkpoints are in package groups, because consumers and jobs need
// them too.
package admin
