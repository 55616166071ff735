package main

import (
	"strings"
	"testing"
)

// combine puts each mutant behind its switch, changes nothing else, and returns the mutants
// that cannot be switched.
func TestCombine(t *testing.T) {
	const source = `package p

const limit = 1

type box[T any] struct{ all []T }

func (b *box[T]) add(v T, more ...T) { b.all = append(append(b.all, v), more...) }

func larger[T int | string](a, b T) T {
	if a > b {
		return a
	}
	return b
}

func ignores(_ int) int { return 1 }

func survives() { recover() }
`
	fault := func(name, old, new string) mutant {
		return mutant{name: name, old: strings.Split(old, "\n"), new: strings.Split(new, "\n")}
	}
	combined, left, err := combine(source, []mutant{
		fault("a-b", "	if a > b {", "	if a < b {"),
		fault("none", "	return b", "	return a"),
		fault("add", "func (b *box[T]) add(v T, more ...T) { b.all = append(append(b.all, v), more...) }",
			"func (b *box[T]) add(v T, more ...T) { b.all = append(b.all, v) }"),
		fault("limit", "const limit = 1", "const limit = 2"),
		fault("unnamed", "func ignores(_ int) int { return 1 }", "func ignores(_ int) int { return 2 }"),
		fault("recovers", "func survives() { recover() }", "func survives() {}"),
		fault("signature", "func ignores(_ int) int { return 1 }", "func ignores(_ uint) int { return 1 }"),
	})
	if err != nil {
		t.Fatal(err)
	}
	want := strings.NewReplacer(
		"more...) }\n", `more...) }

func (b *box[T]) add_add(v T, more ...T) { b.all = append(b.all, v) }
`,
		"more ...T) { b", `more ...T) { if MUTANT == "add" { b.add_add(v, more...); return };  b`,
		"(a, b T) T {", `(a, b T) T { if MUTANT == "a-b" { return larger_a_b[T](a, b) };  if MUTANT == "none" { return larger_none[T](a, b) }; `,
		"	return b\n}\n", `	return b
}

func larger_a_b[T int | string](a, b T) T {
	if a < b {
		return a
	}
	return b
}

func larger_none[T int | string](a, b T) T {
	if a > b {
		return a
	}
	return a
}
`).Replace(source)
	if combined != want {
		t.Errorf("got\n%s\nwant\n%s", combined, want)
	}
	var names []string
	for _, m := range left {
		names = append(names, m.name)
	}
	if got := strings.Join(names, " "); got != "limit unnamed recovers signature" {
		t.Errorf("left: %s", got)
	}
}
