// Reads numbers and writes two results for each, with exactly-once by franz-go, until it gets SIGTERM. For
// tests/system/interop/exactly_once_workers.py, which says what a result is. Arguments: servers, transactional id, group, topic of numbers,
// topic of results, their partitions, records in one transaction, milliseconds of a session.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

type worker struct {
	servers                       []string
	name, group, numbers, results string
	partitions, atOnce, sessionMs int
	transactions                  int
}

func main() {
	given := os.Args[1:]
	w := &worker{
		servers: strings.Split(given[0], ","), name: given[1], group: given[2], numbers: given[3], results: given[4],
		partitions: number(given[5]), atOnce: number(given[6]), sessionMs: number(given[7]),
	}
	over, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	for over.Err() == nil {
		if err := w.work(over); err != nil {
			fmt.Println("begins anew after", err)
		}
	}
}

func number(text string) int {
	found, err := strconv.Atoi(text)
	if err != nil {
		log.Fatal(err)
	}
	return found
}

// work transforms until it is over, or until an error that the session does not recover from.
func (w *worker) work(over context.Context) error {
	session, err := kgo.NewGroupTransactSession(
		kgo.SeedBrokers(w.servers...), kgo.TransactionalID(w.name), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ConsumerGroup(w.group), kgo.ConsumeTopics(w.numbers), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.SessionTimeout(time.Duration(w.sessionMs)*time.Millisecond),
		kgo.HeartbeatInterval(300*time.Millisecond),
	)
	if err != nil {
		return err
	}
	defer session.Close()
	for over.Err() == nil {
		found := session.PollRecords(over, w.atOnce)
		if found.NumRecords() > 0 {
			if err := w.transform(session, found); err != nil {
				return err
			}
		}
	}
	return nil
}

// transform is one transaction. Some are aborted: then the session goes back, and the same numbers come again.
func (w *worker) transform(session *kgo.GroupTransactSession, found kgo.Fetches) error {
	if err := session.Begin(); err != nil {
		return err
	}
	w.transactions++
	end := fmt.Sprintf("%s/%d/%d %d", w.name, os.Getpid(), w.transactions, 2*found.NumRecords())
	sent := kgo.AbortingFirstErrPromise(session.Client())
	found.EachRecord(func(record *kgo.Record) {
		read := number(string(record.Value))
		for at, half := range []string{"a", "b"} {
			result := kgo.StringRecord(fmt.Sprintf("%d %s %s", read, half, end))
			result.Topic, result.Partition = w.results, int32((read+at)%w.partitions)
			session.Produce(context.Background(), result, sent.Promise())
		}
	})
	wanted := kgo.TransactionEndTry(sent.Err() == nil && w.transactions%10 != 5)
	committed, err := session.End(context.Background(), wanted)
	if !committed {
		fmt.Println("again after", sent.Err(), err)
	}
	return err
}
