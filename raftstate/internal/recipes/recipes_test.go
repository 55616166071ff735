package recipes

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/rafttest"
)

// Each story runs on three servers under load. A recipe must pass all checks of run, and its naive
// form must fail in the way that the page describes.
func TestRecipes(t *testing.T) {
	for i, test := range []struct {
		name    string
		story   func(*cluster)
		failure string
	}{
		{"add a field", addField[StampedAdd], ""},
		{"add a field at once", addField[naiveStampedAdd], "the states differ"},
		{"add an index", addIndex[RankedAdd], ""},
		{"maintain an index too late", addIndex[naiveRankedAdd], "the index does not match"},
		{"change a type", changeType, ""},
		{"change a type in place", changeTypeInPlace, "the states differ"},
		{"replace a command", replaceCommand, ""},
		{"replace a command with a new key", replaceWithNewKey, "applied twice"},
		{"add a validation", addValidation[CheckedAdd], ""},
		{"add a validation at once", addValidation[naiveCheckedAdd], "the states differ"},
		{"fix a panic", fixPanic[FixedDivide], ""},
		{"fix a panic at once", fixPanic[naiveDivide], "has halted"},
		{"go back", goBack, ""},
		{"go back too late", goBackTooLate, raft.ErrOldVersion.Error()},
		{"import rows", importService, ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			if i > 0 {
				need.Slow(t)
			}
			rafttest.Synctest(t, func(t *testing.T) {
				switch err := run(t.Context(), test.story); {
				case test.failure == "" && err != nil:
					t.Error(err)
				case !strings.Contains(fmt.Sprint(err), test.failure):
					t.Errorf("got the error %v, want one with %q", err, test.failure)
				}
			})
		})
	}
}
