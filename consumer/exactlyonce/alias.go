package exactlyonce

import (
	"fmt"
	"strings"

	"github.com/tenure-go/tenure/internal/driver"
)

// A group's namespace is usually a host name. If a deploy changes it to an alias of the same hub, the group has no
// record, and would apply every event again. The stream's generation reveals that, because it stays the same.
//
// The check is in the database, because etcd does not show that two groups write to the same destination.
//
// A consumer without a ledger has no such check, because a new group that reads the same hub is ordinary.

// findAlias is an SQL expression for a group that has the record of partition $2 and generation $3, and differs from
// the group $1 only in its namespace. It is empty if there is none, or if $1 has a record to continue. $4 is as $5 in
// [chooseRecord].
const findAlias = `coalesce((select min(consumer_group) from :stream
	where partition = $2 and generation = $3 and generation not in ('', '` + driver.MemoryGeneration + `')
		and substr(consumer_group, strpos(consumer_group, '/')) = substr($1, strpos($1, '/'))
		and not exists (select from :stream where ` + isPartition + ` and (generation = $3 or ($4 and generation = '')))
	), '')`

// aliasError returns the error for a partition whose record is under another namespace.
func (db *Database[Tx]) aliasError(key recordKey, alias string) error {
	// One statement serves all partitions. A record without a generation must stay the newest one until it is renamed.
	create := fmt.Sprintf("insert into %[1]s (consumer_group, partition, generation, epoch) "+
		"select %[2]s, partition, generation, 0 from %[1]s where consumer_group = %[3]s and generation = %[4]s and "+
		"partition not in (select partition from %[1]s where consumer_group = %[2]s and generation = '') "+
		"on conflict do nothing",
		db.stream, literal(key.group), literal(alias), literal(key.generation))

	return fmt.Errorf("the database has this stream under the name %s, so its events could be applied twice. "+
		"If it is the same stream, follow docs/operations/rename-group.md. "+
		"If it is another one, create its empty records: %s", alias, create)
}

// literal quotes text for a statement that an operator executes.
func literal(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }
