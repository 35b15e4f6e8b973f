// asynq: plain, retried, archived, scheduled, unique and cancelled tasks. Every task runs as often as it should.
// The protocol on standard input and output is described in ../programs.py.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"sync"
	"time"

	"github.com/hibiken/asynq"
)

const queue = "default"

type application struct {
	client    *asynq.Client
	inspector *asynq.Inspector
	mutex     sync.Mutex
	starts    map[string][]time.Time
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

// ProcessTask behaves as the task's type says, and stores the payload as the result.
func (a *application) ProcessTask(ctx context.Context, task *asynq.Task) error {
	id, _ := asynq.GetTaskID(ctx)
	a.mutex.Lock()
	a.starts[id] = append(a.starts[id], time.Now())
	a.mutex.Unlock()
	retries, _ := asynq.GetRetryCount(ctx)
	switch {
	case task.Type() == "broken", task.Type() == "flaky" && retries < 2:
		return errors.New("planned failure")
	case task.Type() == "endless":
		<-ctx.Done()
		return ctx.Err()
	}
	_, err := task.ResultWriter().Write(task.Payload())
	return err
}

func (a *application) enqueue(kind, payload string, options ...asynq.Option) (*asynq.TaskInfo, error) {
	return a.client.Enqueue(asynq.NewTask(kind, []byte(payload)), append(options, asynq.Retention(time.Hour))...)
}

func (a *application) startsOf(task *asynq.TaskInfo) []time.Time {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return a.starts[task.ID]
}

// expect waits for the task's end, and returns when it first started. The runner enforces the deadline.
func (a *application) expect(task *asynq.TaskInfo, state asynq.TaskState, attempts int) time.Time {
	for task.State != asynq.TaskStateCompleted && task.State != asynq.TaskStateArchived {
		if task.Type == "endless" && len(a.startsOf(task)) > 0 {
			// The request goes by pub/sub, so it is lost while the server subscribes again.
			must(0, a.inspector.CancelProcessing(task.ID))
		}
		time.Sleep(30 * time.Millisecond)
		task = must(a.inspector.GetTaskInfo(queue, task.ID))
	}
	starts := a.startsOf(task)
	if task.State != state || len(starts) != attempts {
		log.Panicf("a %s task is %s after %d attempts (%s)", task.Type, task.State, len(starts), task.LastErr)
	}
	if state == asynq.TaskStateCompleted && string(task.Result) != string(task.Payload) {
		log.Panicf("a %s task has the result %q instead of %q", task.Type, task.Result, task.Payload)
	}
	return starts[0]
}

func (a *application) round(number int) {
	payload := fmt.Sprint("round ", number)
	// asynq schedules by whole seconds.
	due := time.Now().Truncate(time.Second).Add(time.Second)
	scheduled := must(a.enqueue("scheduled", payload, asynq.ProcessAt(due)))
	flaky := must(a.enqueue("flaky", payload))
	broken := must(a.enqueue("broken", payload, asynq.MaxRetry(1)))
	endless := must(a.enqueue("endless", payload, asynq.MaxRetry(0)))
	var plain []*asynq.TaskInfo
	for index := range 5 {
		plain = append(plain, must(a.enqueue("plain", fmt.Sprint(payload, " task ", index))))
	}
	// The first round's task stays scheduled, so it must block its duplicates in every later round.
	unique := []asynq.Option{asynq.Unique(time.Hour), asynq.ProcessIn(time.Hour)}
	if number == 1 {
		must(a.enqueue("unique", "", unique...))
	}
	if _, err := a.enqueue("unique", "", unique...); !errors.Is(err, asynq.ErrDuplicateTask) {
		log.Panicf("a duplicate of a unique task got %v", err)
	}

	for _, task := range plain {
		a.expect(task, asynq.TaskStateCompleted, 1)
	}
	a.expect(flaky, asynq.TaskStateCompleted, 3)
	a.expect(broken, asynq.TaskStateArchived, 2)
	a.expect(endless, asynq.TaskStateArchived, 1)
	if a.expect(scheduled, asynq.TaskStateCompleted, 1).Before(due) {
		log.Panic("a scheduled task started early")
	}
	info := must(a.inspector.GetQueueInfo(queue))
	if info.Completed != 7*number || info.Archived != 2*number || info.Scheduled != 1 || info.Pending+info.Active+info.Retry != 0 {
		log.Panicf("the queue after round %d: %+v", number, info)
	}
}

func main() {
	// go-redis repeats a command after a timeout, which would run it twice on a slow machine.
	const timeout = time.Minute
	address := "127.0.0.1:" + os.Args[2]
	var redis asynq.RedisConnOpt = asynq.RedisClientOpt{Addr: address, ReadTimeout: timeout}
	if os.Args[1] == "cluster" {
		redis = asynq.RedisClusterClientOpt{Addrs: []string{address}, ReadTimeout: timeout}
	}
	a := &application{client: asynq.NewClient(redis), inspector: asynq.NewInspector(redis), starts: map[string][]time.Time{}}
	server := asynq.NewServer(redis, asynq.Config{
		Concurrency:              4,
		TaskCheckInterval:        50 * time.Millisecond,
		DelayedTaskCheckInterval: 100 * time.Millisecond,
		RetryDelayFunc:           func(int, error, *asynq.Task) time.Duration { return 0 },
	})
	must(0, server.Start(a))
	for number, input := 1, bufio.NewScanner(os.Stdin); input.Scan(); number++ {
		a.round(number)
		fmt.Println("done")
	}
}
