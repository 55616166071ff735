package statetest

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/hashicorp/raft"
)

// This file checks the rules for upgrades against a recording. No advice may be to remove a field:
// a field that the recording lacks may be released nevertheless, and a server halts if its snapshot
// has a field that its binary lacks.

// checkRecording checks that the service can run beside the version of a recording, and after it.
func (s *service) checkRecording(old *recording) error {
	if err := s.checkCommands(old); err != nil {
		return err
	}
	if err := s.checkFields(old); err != nil {
		return err
	}
	if err := s.repeat(old); err != nil {
		return fmt.Errorf("the behaviour of a command has changed: %w\n"+
			"Keep the released behaviour while tx.Version <= %d, or add a command in a new version", err, old.Version)
	}
	return nil
}

// checkCommands returns an error if a command of the recorded version was removed or changed, or if
// one was added without a new version.
func (s *service) checkCommands(old *recording) error {
	commands := s.Commands()
	for _, name := range slices.Sorted(maps.Keys(old.Commands)) {
		switch was, is := old.Commands[name], commands[name]; {
		case is.Fields == nil:
			return fmt.Errorf("the command %q was removed or renamed\nPut it back, since logs and timers may hold it", name)
		case is.Version != was.Version:
			return fmt.Errorf("the command %q has moved from version %d to version %d\nMove it back", name, was.Version, is.Version)
		case !slices.Equal(is.Fields, was.Fields):
			return fmt.Errorf("the fields of the command %q have changed from %q to %q\n"+
				"A command is frozen with all types inside it. Give it its own copies of these types as they were released, "+
				"and add a command for the changed types in a new version", name, was.Fields, is.Fields)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(commands)) {
		if _, isOld := old.Commands[name]; !isOld && commands[name].Version <= old.Version {
			return fmt.Errorf("the command %q was added without a new version\nList it in a further argument of raftstate.New", name)
		}
	}
	return nil
}

// checkFields returns an error if a stored field of the recorded version was removed or changed, or
// if a new field can be set while servers of that version still run.
func (s *service) checkFields(old *recording) error {
	fields := s.Fields()
	for _, field := range old.Fields {
		if !slices.Contains(fields, field) {
			return fmt.Errorf("the field %q was removed, renamed without a tag, or given another type\n"+
				"Put it back. For another name, use the tag `raftstate:\"OldName\"`. For another type, add a field in a new version", field)
		}
	}
	added := slices.DeleteFunc(fields, func(field string) bool { return slices.Contains(old.Fields, field) })
	switch {
	case len(added) == 0:
		return nil
	case s.version > old.Version:
		return s.checkUnset(added, old.Version)
	}
	return fmt.Errorf("the fields %q were added without a new version, and older binaries cannot read them\n"+
		"Add version %d, with at least one command, as a further argument of raftstate.New. %s",
		added, old.Version+1, adviceOnFields(added, old.Version))
}

// checkUnset runs random commands up to a version, and fails if one of them sets an added field.
// Unlike the recorded commands, these reach the cases that the function next has gained since.
func (s *service) checkUnset(added []string, version uint64) error {
	f, rng, commands := s.NewFSM(), rand.New(rand.NewPCG(3, version)), s.Commands()
	now, index := firstTime, uint64(0)
	for draws := 0; index < recordedSteps && draws < 10*recordedSteps; draws++ {
		name, entry, err := s.draw(rng, f, index)
		if err != nil {
			return err
		}
		if commands[name].Version > version {
			continue
		}
		now, index = now.Add(drawPause(rng)), index+1
		// A panic changes nothing, and may be the released behaviour.
		response := f.Apply(&raft.Log{Index: index, Term: 1, AppendedAt: now, Data: entry})
		used, err := f.FieldsInUse(name, f.Outcome(response).Result)
		if err != nil {
			return err
		}
		if set := slices.DeleteFunc(slices.Clone(added), func(field string) bool { return !used[field] }); len(set) > 0 {
			return fmt.Errorf("the command %q sets the new fields %q while servers of version %d may still run, in the entry %s\n%s",
				name, set, version, entry, adviceOnFields(set, version))
		}
	}
	return nil
}

// adviceOnFields says what to do about fields that the recording of a version lacks.
func adviceOnFields(fields []string, version uint64) string {
	list, _ := json.Marshal(fields) // Strings always have an encoding.
	return fmt.Sprintf("Set new fields only in commands of a later version than %d, or if tx.Version > %[1]d.\n"+
		"If version %[1]d is already released with these fields, keep the code as it is, "+
		"and add them to the recording's last list \"Fields\", just before \"Steps\": %s", version, strings.Trim(string(list), "[]"))
}
