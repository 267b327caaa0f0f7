package plan

// bindPins assigns pinned partitions to their members, if those may own them. If a member has more pins than capacity,
// partitions that it already owns take precedence, then the first ones.
func (a *assignment) bindPins() {
	if a.Pin == nil {
		return
	}

	for _, there := range []bool{true, false} {
		for p, to := range a.to {
			if to != open && to != restricted {
				continue
			}

			m := a.indexOf(a.Pin, p)
			if m == None || there != (a.from[p] == m) || to == restricted && a.isExcluded(p, m) {
				continue
			}

			if s := &a.seats[m]; s.bound < s.capacity && (there || a.Members[m].Accepts()) {
				a.bind(p, m)
			}
		}
	}
}
