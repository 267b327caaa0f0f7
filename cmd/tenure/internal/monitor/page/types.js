// The responses of the monitor. The Go types with the same names explain their fields. Times are in RFC 3339.

/**
 * @typedef {object} Content
 * @property {string} [etcd]
 * @property {Finding} [banner]
 * @property {LossNotice} [loss]
 * @property {Rows<GroupRow>} [groups]
 * @property {GroupContent} [group]
 * @property {{name: string, similar: string[]}} [missing]
 * @property {{group: string, partition?: string}} [moved]
 * @property {string} [refusal] why the monitor cannot answer for this address
 */

/**
 * @template R
 * @typedef {object} Rows
 * @property {R[]} rows
 * @property {number} total
 * @property {number} matches
 * @property {number} page
 * @property {number} pages
 * @property {number} first
 * @property {string[]} filled
 */

/** @typedef {{text: string, command?: string}} Advice */

/**
 * @typedef {object} Finding
 * @property {string} severity
 * @property {string} what
 * @property {Advice[]} [do]
 * @property {{partition: string, owner_id?: string}[]} [partitions]
 */

/** @typedef {{noticed_at?: string, is_problem?: boolean, parts: NoticePart[]}} LossNotice */
/** @typedef {{title: string, groups?: {group: string, name: string}[], more?: number, do: Advice[]}} NoticePart */

/**
 * @typedef {object} GroupRow
 * @property {string} group
 * @property {string} name
 * @property {string} notes
 * @property {number} partitions
 * @property {number} owned
 * @property {number} unowned
 * @property {number} paused
 * @property {number} finished
 * @property {number} failing
 * @property {number} failed
 * @property {number} waiting
 * @property {number} stuck
 * @property {number} expiring
 * @property {number} members
 * @property {number} clients
 * @property {number} [abandoned]
 * @property {Integer} [lag]
 * @property {string} [planner]
 * @property {string} [planner_since]
 * @property {boolean} [unplanned]
 * @property {boolean} [job]
 * @property {boolean} [later_format]
 * @property {boolean} [needs_attention]
 * @property {boolean} [is_problem]
 */

/**
 * @typedef {object} GroupContent
 * @property {GroupRow} summary
 * @property {number} rate
 * @property {string} [oldest_checkpoint]
 * @property {number} [behind_seconds]
 * @property {number} [stuck_after_seconds]
 * @property {boolean} [never_stuck]
 * @property {Finding[]} findings
 * @property {{time: string, text: string, is_failure?: boolean}[]} changes
 * @property {ChartLine[]} chart
 * @property {number} total
 * @property {{from: string, to: string}[]} outages
 * @property {Owners} owners
 * @property {Rows<MemberRow>} [members] absent while it is loading
 * @property {Rows<PartitionRow>} [partitions] likewise
 * @property {PartitionDetails | null} [partition] likewise; null if it does not exist
 */

/** @typedef {Record<string, {name: string, color: number}>} Owners */
/** @typedef {{since: string, owner_id?: string, state?: string}} Span */
/** @typedef {{partition: string, spans: Span[]}} ChartLine */

/** @typedef {number | string} Integer a string if a number would round it */

/**
 * @typedef {object} MemberRow
 * @property {string} owner_id
 * @property {number} partitions
 * @property {string} state
 * @property {number} [load]
 * @property {string} [since]
 * @property {string} [why]
 * @property {string} [host]
 * @property {string} [program_version]
 * @property {string} [tenure_version]
 * @property {boolean} [is_problem]
 */

/**
 * @typedef {object} PartitionRow
 * @property {string} partition
 * @property {number} rate
 * @property {string} [owner_id]
 * @property {string} [since]
 * @property {string} [written_at]
 * @property {number} [load]
 * @property {Integer} [lag]
 * @property {number} [lag_seconds]
 * @property {string} [state]
 * @property {string} [why]
 * @property {boolean} [is_problem]
 */

/**
 * @typedef {object} PartitionDetails
 * @property {string} partition
 * @property {string} owner_id
 * @property {string} [since]
 * @property {string} [state]
 * @property {{reason?: string, error?: string, output?: string}} [condition]
 * @property {{sequence_number?: Integer, last_modified_time?: string}} [checkpoint]
 * @property {Integer} [lag]
 * @property {number} [lag_seconds]
 * @property {{share: number}} [load]
 * @property {string} [why_claimed]
 * @property {Advice[]} [next]
 * @property {Advice[]} [show_error]
 */

/** @typedef {{owner_id: string, time?: string, reason?: string, error?: string}} Move */

export {};
