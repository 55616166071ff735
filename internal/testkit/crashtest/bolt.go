package crashtest

import (
	"fmt"
	"slices"
)

// Crash is a state of a file after a crash.
type Crash struct {
	Kind  string // describes which of the last writes survived
	Image Image
}

// BoltCrashes returns the states in which a crash during one bbolt write transaction may leave the
// file. The arguments before and after are the file's content before and after the transaction.
// bbolt grows the file, writes the data pages, and writes one of the two meta pages, with an fsync
// after each step. Until the last step, the other meta page describes the old state, whose pages
// are untouched.
//
// The result has three sets of states. In up to limit states, each page is either written or
// missing. In up to limit more, pages are torn (partly written). In the remaining states, just one
// page is written, missing or torn.
func BoltCrashes(before, after Image, limit int, seed uint64) []Crash {
	pages := before.changed(after)
	var metas []int64
	for len(pages) > 0 && isMeta(pages[0]) {
		metas, pages = append(metas, pages[0]), pages[1:]
	}
	crashes := []Crash{{"nothing", before}}
	grown := before
	if after.Size > before.Size {
		grown = before.resized(after.Size)
		crashes = append(crashes, Crash{"grown", grown})
	}
	crashes = append(crashes, unflushed(grown, after, pages, limit, seed)...)
	synced := merge(grown, after, pages)
	crashes = append(crashes, Crash{"all pages", synced})
	for _, n := range metas {
		crashes = append(crashes, tornMeta(synced, after, n)...)
	}
	return append(crashes, Crash{"all", after})
}

// UnflushedCrashes returns the states in which a crash may leave a file whose writes were not
// synced: any subset of the writes survives, and the file has any size between its old size and its
// new size.
func UnflushedCrashes(before, after Image, limit int, seed uint64) (crashes []Crash) {
	pages := before.changed(after)
	var sizes []int64
	for size := before.Size; size < after.Size; size += Sector {
		sizes = append(sizes, size)
	}
	sizes = append(sizes, after.Size)
	if len(sizes) > 1 {
		states, _ := States(limit, seed, func(choose Choose) Image {
			return choosePages(before, after, pages, choose).resized(sizes[choose(len(sizes))])
		})
		crashes = name(crashes, "some pages, some size", states)
	}
	return append(crashes, unflushed(before.resized(after.Size), after, pages, limit, seed)...)
}

func isMeta(n int64) bool { return n < 2 }

// unflushed returns the file contents that a crash may leave while the given pages are not yet
// synced. Any subset of those pages may have reached the disk, and a page may be only partly
// written.
func unflushed(before, after Image, pages []int64, limit int, seed uint64) []Crash {
	subsets, _ := States(limit, seed, func(choose Choose) Image {
		return choosePages(before, after, pages, choose)
	})
	crashes := name(nil, "some pages", subsets)
	if len(pages) == 0 {
		return crashes
	}
	torn, _ := States(limit, seed, func(choose Choose) Image {
		return chooseSectors(before, after, pages, choose)
	})
	crashes = name(crashes, "torn pages", torn)
	for i := 0; i < len(pages); i += 1 + len(pages)/maxSingled {
		crashes = append(crashes, singled(before, after, pages, i, limit)...)
	}
	return crashes
}

// maxSingled limits, approximately, how many pages of one write are tested individually. Testing a
// page individually means simulating crashes in which only that page is written, missing or torn.
const maxSingled = 16

// singled returns crash states that single out pages[i]. In each state, that page is the only one
// written, or is the only one missing, or is partly written.
func singled(before, after Image, pages []int64, i, limit int) []Crash {
	n := pages[i]
	others := slices.Delete(slices.Clone(pages), i, i+1)
	missing := merge(before, after, others)
	crashes := []Crash{{"one page alone", merge(before, after, []int64{n})}, {"one page missing", missing}}
	sectors := pageSize / Sector
	step := max(1, 4*sectors/limit)
	for s := 1 + i%step; s < sectors; s += step {
		page := slices.Concat(after.page(n)[:s*Sector], before.page(n)[s*Sector:])
		crashes = append(crashes,
			Crash{"one page torn", before.with(n, page)},
			Crash{"one page torn", missing.with(n, page)})
	}
	return crashes
}

// tornMeta returns simulated crash states of a bbolt file in which meta page n is partly written.
// The metadata fits in one sector, so most disks write it atomically. bbolt's checksum is meant to
// protect against the disks that do not.
func tornMeta(before, after Image, n int64) (crashes []Crash) {
	const word = 8
	old, new := before.page(n), after.page(n)
	for at := word; at < pageSize; at += word {
		if slices.Equal(old[at-word:at], new[at-word:at]) {
			continue
		}
		crashes = append(crashes,
			Crash{"torn meta page", before.with(n, slices.Concat(new[:at], old[at:]))},
			Crash{"torn meta page", before.with(n, slices.Concat(old[:at-word], new[at-word:]))})
	}
	return crashes
}

// merge returns a copy of i in which the given pages come from another image.
func merge(i, from Image, pages []int64) Image {
	for _, n := range pages {
		i = i.with(n, from.page(n))
	}
	return i
}

func choosePages(before, after Image, pages []int64, choose Choose) Image {
	i := before
	for _, n := range pages {
		if choose(2) == 1 {
			i = i.with(n, after.page(n))
		}
	}
	return i
}

func chooseSectors(before, after Image, pages []int64, choose Choose) Image {
	i := before
	for _, n := range pages {
		page, new := slices.Clone(before.page(n)), after.page(n)
		for at := 0; at < pageSize; at += Sector {
			if slices.Equal(page[at:at+Sector], new[at:at+Sector]) {
				continue
			}
			if choose(2) == 1 {
				copy(page[at:], new[at:at+Sector])
			}
		}
		i = i.with(n, page)
	}
	return i
}

func name(crashes []Crash, kind string, states []Image) []Crash {
	for _, s := range states {
		crashes = append(crashes, Crash{kind, s})
	}
	return crashes
}

// Tally counts how many simulated crash states of each kind a test has tried.
type Tally map[string]int

// String formats each kind of crash state with its count.
func (t Tally) String() string { return fmt.Sprint(map[string]int(t)) }
