// Command porcupine checks that a history of appends with IDs and versions is linearizable, and prints the verdict.
//
// Its input is JSON: the calls of nebula.testing.history.appends, and the names of the records that were stored.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"maps"
	"math"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

type call struct {
	Name, Key, ID, Outcome string
	After                  *string
	Began                  int64
	Ended                  *int64
}

// subject is the ID or the key whose records the call may add to.
func (c call) subject() string {
	if c.After == nil {
		return "ID " + c.ID
	}
	return "key " + c.Key
}

// finalRead is the sorted names of the records that a subject has in the end.
type finalRead []string

// step applies an operation to the names of a subject's records, which are in the order of their appends.
func step(state, input, _ any) (bool, any) {
	names := state.([]string)
	c, isCall := input.(call)
	if !isCall {
		return slices.Equal(slices.Sorted(slices.Values(names)), input.(finalRead)), names
	}
	mayStore := len(names) == 0 && (c.After == nil || *c.After == "") ||
		len(names) > 0 && c.After != nil && *c.After == names[len(names)-1]
	switch {
	case c.Outcome == "conflict": // a leader also reports one where it cannot tell
		return true, names
	case c.Outcome == "duplicate":
		return !mayStore, names
	case mayStore:
		return true, append(slices.Clone(names), c.Name)
	default:
		return c.Outcome == "unknown", names
	}
}

func main() {
	var history struct {
		Calls  []call
		Stored []string
	}
	if err := json.NewDecoder(os.Stdin).Decode(&history); err != nil {
		log.Fatal(err)
	}
	subjects, stored := map[string]string{}, map[string]finalRead{}
	operations := map[string][]porcupine.Operation{}
	for _, c := range history.Calls {
		// A call without an outcome may take effect after the final read, which means never.
		operation := porcupine.Operation{Input: c, Call: c.Began, Return: math.MaxInt64}
		if c.Ended != nil {
			operation.Return = *c.Ended
		}
		subjects[c.Name] = c.subject()
		operations[c.subject()] = append(operations[c.subject()], operation)
	}
	for _, name := range slices.Sorted(slices.Values(history.Stored)) {
		stored[subjects[name]] = append(stored[subjects[name]], name)
	}
	model := porcupine.Model{
		Init:  func() any { return []string{} },
		Step:  step,
		Equal: func(a, b any) bool { return slices.Equal(a.([]string), b.([]string)) },
	}
	for _, subject := range slices.Sorted(maps.Keys(operations)) {
		read := porcupine.Operation{Input: stored[subject], Call: math.MaxInt64 - 2, Return: math.MaxInt64 - 1}
		verdict := porcupine.CheckOperationsTimeout(model, append(operations[subject], read), time.Minute)
		if verdict != porcupine.Ok {
			fmt.Println(verdict, subject)
			return
		}
	}
	fmt.Println(porcupine.Ok)
}
