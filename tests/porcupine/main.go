// Compares the linearizability verdicts of capstan-jepsen with Porcupine's, and prints the times of both on a large history.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	histories = 1000
	// The value of a register that was never written.
	empty int64 = math.MinInt64
)

// A line of a history.
type line struct {
	Type, Outcome, Key, F string
	Process               int
	Start, End            int64
	Value, From, Found    *int64
	To                    int64
}

// A line of `capstan-jepsen check --json`.
type verdict struct {
	Verdict string
	Seconds float64 `json:"check_seconds"`
}

func held(value *int64) int64 {
	if value == nil {
		return empty
	}
	return *value
}

var register = porcupine.Model{
	Partition: func(history []porcupine.Operation) (parts [][]porcupine.Operation) {
		byKey := map[string][]porcupine.Operation{}
		for _, op := range history {
			key := op.Input.(*line).Key
			byKey[key] = append(byKey[key], op)
		}
		for _, part := range byKey {
			parts = append(parts, part)
		}
		return parts
	},
	Init: func() any { return empty },
	Hash: func(state any) uint64 { return uint64(state.(int64)) },
	Step: func(state, input, _ any) (bool, any) {
		op, value := input.(*line), state.(int64)
		switch {
		case op.F == "read":
			return held(op.Value) == value, state
		case op.F == "write":
			return true, *op.Value
		case op.Outcome == "ok" && held(op.Found) != value:
			return false, state
		case held(op.From) == value:
			return true, op.To
		}
		return true, state
	},
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func decode[T any](text []byte) (all []*T) {
	for decoder := json.NewDecoder(bytes.NewReader(text)); ; {
		item := new(T)
		if err := decoder.Decode(item); errors.Is(err, io.EOF) {
			return all
		} else {
			must(err)
		}
		all = append(all, item)
	}
}

// Writes a simulated history to a file, and returns it as Porcupine takes it: an unknown operation never ends.
func simulate(program, file, options string) (ops []porcupine.Operation) {
	text, err := exec.Command(program, strings.Fields("simulate "+options)...).Output()
	must(err)
	must(os.WriteFile(file, text, 0o600))
	for _, op := range decode[line](text) {
		if op.Type != "op" || op.Outcome == "failed" || op.Outcome == "unknown" && op.F == "read" {
			continue
		}
		if op.Outcome == "unknown" {
			op.End = math.MaxInt64
		}
		ops = append(ops, porcupine.Operation{ClientId: op.Process, Input: op, Call: op.Start, Return: op.End})
	}
	return ops
}

func check(program string, files ...string) []*verdict {
	// The exit code tells the worst verdict; each verdict is in the output.
	text, err := exec.Command(program, append([]string{"check", "--json"}, files...)...).Output()
	verdicts := decode[verdict](text)
	if len(verdicts) != len(files) {
		log.Fatalf("%d verdicts on %d histories: %v", len(verdicts), len(files), err)
	}
	return verdicts
}

// Returns the number of histories on which the verdicts differ. Every second history is of a store with a defect.
func compare(program, dir string) (different int) {
	var files, options, expected []string
	illegal := 0
	for seed := range histories {
		shape := fmt.Sprintf("--seed %d --operations 240 --keys 4 --clients %d --unknown %d", seed, 2+seed%5, seed%11)
		if seed%3 == 0 {
			shape += " --values 5"
		}
		if seed%2 == 1 {
			shape += " --defect " + []string{"rollback", "old-copy"}[seed/2%2]
		}
		file, answer := filepath.Join(dir, fmt.Sprint(seed)), "ok"
		if !porcupine.CheckOperations(register, simulate(program, file, shape)) {
			answer = "broken"
			illegal++
		}
		files, options, expected = append(files, file), append(options, shape), append(expected, answer)
	}
	for at, ours := range check(program, files...) {
		if ours.Verdict != expected[at] {
			fmt.Printf("FAIL: simulate %s: %s, but Porcupine says %s\n", options[at], ours.Verdict, expected[at])
			different++
		}
	}
	fmt.Printf("%d histories, %d with a defect, %d not linearizable: %d verdicts differ\n", histories, histories/2, illegal, different)
	if illegal < histories/4 {
		log.Fatal("FAIL: too few defects show, so the comparison means little")
	}
	return different
}

// Prints the best of five times of each checker, without the time for reading the file.
func measure(program, dir string) {
	file := filepath.Join(dir, "large")
	ops := simulate(program, file, "--operations 100000 --keys 100 --unknown 1")
	var ours, theirs []float64
	for range 5 {
		start := time.Now()
		isLinearizable := porcupine.CheckOperations(register, ops)
		theirs = append(theirs, time.Since(start).Seconds())
		answer := check(program, file)[0]
		ours = append(ours, answer.Seconds)
		if !isLinearizable || answer.Verdict != "ok" {
			log.Fatalf("FAIL: the large history is %s, and for Porcupine %t", answer.Verdict, isLinearizable)
		}
	}
	fmt.Printf("100,000 operations, 100 keys, 1%% unknown: capstan-jepsen %.3f s, Porcupine %.3f s\n", slices.Min(ours), slices.Min(theirs))
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: porcupine CAPSTAN-JEPSEN SCRATCH-DIRECTORY")
	}
	different := compare(os.Args[1], os.Args[2])
	measure(os.Args[1], os.Args[2])
	fmt.Printf("%d passed, %d failed, 0 skipped\n", histories-different, different)
	if different > 0 {
		os.Exit(1)
	}
}
