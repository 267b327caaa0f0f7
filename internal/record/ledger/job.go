package ledger

// JobMark takes the place of a summary in the checkpoints of a job whose ledger has the cursor. If such a part is
// missing from the ledger, that has lost it. If a part without the mark is missing, the ledger never had it.
const JobMark = "steps"
