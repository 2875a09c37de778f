// Decides with Porcupine whether the operations on one job are linearizable.
//
// It reads a JSON list of operations from standard input, and prints Ok, Illegal, or Unknown after the timeout.
// ../linearizability.py writes that list.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math"
	"os"

	"github.com/anishathalye/porcupine"
)

// Job is the state of a job. The zero value is a job that does not exist.
type Job struct {
	Exists   bool
	Disabled bool
	Fields   [4]string
}

// Operation is a request and its outcome. Operation in ../linearizability.py describes the fields.
type Operation struct {
	Action   string
	Outcome  string
	CallNs   int64 `json:"call_ns"`
	ReturnNs int64 `json:"return_ns"`
	Field    int
	Value    string
	Expected string
	Shown    *Job
}

// apply returns the outcome that an operation must have on a job, and the job afterwards.
func apply(job Job, operation Operation) (string, Job) {
	written := Job{Exists: true}
	written.Fields[0] = operation.Value
	switch operation.Action {
	case "put":
		return "ok", written
	case "create":
		if job.Exists {
			return "precondition failed", job
		}
		return "ok", written
	case "put if unchanged":
		if !job.Exists || job.Fields[0] != operation.Expected {
			return "precondition failed", job
		}
		return "ok", written
	}
	if !job.Exists {
		return "not found", job
	}
	switch operation.Action {
	case "read":
	case "delete":
		job = Job{}
	case "patch":
		job.Fields[operation.Field] = operation.Value
	case "toggle":
		job.Disabled = !job.Disabled
	default:
		log.Fatalf("unknown action: %q", operation.Action)
	}
	return "ok", job
}

// step returns whether an operation can have had its response in this state, and the next state.
func step(state, input, _ any) (bool, any) {
	before, operation := state.(Job), input.(Operation)
	outcome, after := apply(before, operation)
	if operation.Outcome == "unknown" {
		return true, after
	}
	if operation.Outcome != outcome {
		return false, before
	}
	if outcome != "ok" {
		return true, after
	}
	shown := after
	if operation.Action == "delete" {
		shown = before
	}
	return operation.Shown != nil && *operation.Shown == shown, after
}

func main() {
	timeout := flag.Duration("timeout", 0, "the time limit of the search; 0 means none")
	flag.Parse()
	var operations []Operation
	if err := json.NewDecoder(os.Stdin).Decode(&operations); err != nil {
		log.Fatal(err)
	}
	var history []porcupine.Operation
	for _, operation := range operations {
		if operation.Outcome == "unknown" {
			// The write may take effect at any later time. After all other operations, that equals no effect.
			operation.ReturnNs = math.MaxInt64
		}
		history = append(history, porcupine.Operation{Input: operation, Call: operation.CallNs, Return: operation.ReturnNs})
	}
	model := porcupine.Model{Init: func() any { return Job{} }, Step: step}
	fmt.Println(porcupine.CheckOperationsTimeout(model, history, *timeout))
}
