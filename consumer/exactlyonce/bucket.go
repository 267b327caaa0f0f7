package exactlyonce

// Each transaction updates a row of the record. While a backup or any other transaction holds an old snapshot, Postgres
// keeps all versions of that row, and a lookup by its ID would visit each of them. So the row also has a bucket, which
// changes every 256 updates, and an index on both leads to the last few versions.
//
// The bucket is a column, because an index on an expression of the counter would have to be written by every update.
// It only ever narrows a condition. If it is wrong, a transaction finds no row, and the next takeover corrects it.
//
// It is not part of the primary key, or Postgres would accept the same row in two buckets. It is not a generated
// column, or "insert … select *" could not copy rows back. A lookup by ctid needs no column, but a call that fills
// holes checks rows that other calls are moving.
//
// The cost still grows under an old snapshot, at about a fiftieth of the rate. An update that changes the bucket, or
// finds its page full, writes to the unique indexes, whose check visits all versions. So does a takeover. And Postgres
// scans a table of a few pages sequentially, until autovacuum notices that it has grown.

// bucketOf returns the SQL expression for the bucket of a row that has been updated the given number of times.
func bucketOf(updates string) string { return `(` + updates + `) / 256` }

// isRow returns the condition that a row of :events or :part has an ID, and is in the bucket for a number of updates.
// With a plain "id", Postgres could choose the primary key. Only the index with the bucket has "id + 0".
func isRow(id, updates string) string {
	return `id + 0 = ` + id + ` and bucket = ` + bucketOf(`cast(`+updates+` as bigint)`)
}
