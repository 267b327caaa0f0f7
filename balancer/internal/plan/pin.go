package plan

// bindPins assigns pinned partitions to their members, if those may own them. If a member has more pins than capacity,
// partitions that it already owns take precedence, then the first ones.
func (a *assignment) bindPins() {
	if a.Pin == nil {
		return
	}

	a.bindPinsIf(true)
	a.bindPinsIf(false)
}

// bindPinsIf binds the partitions that are already on the member that they are pinned to, or those that are not.
func (a *assignment) bindPinsIf(alreadyThere bool) {
	for p, to := range a.to {
		if to != open && to != restricted {
			continue
		}

		m := a.indexOf(a.Pin, p)
		if m == None || (a.from[p] == m) != alreadyThere {
			continue
		}

		if to == restricted && a.isExcluded(p, m) {
			continue
		}

		// A cordoned member keeps what is pinned to it, but gets nothing more.
		mayOwn := alreadyThere || a.Members[m].Accepts()
		if mayOwn && a.seats[m].bound < a.seats[m].capacity {
			a.bind(p, m)
		}
	}
}
