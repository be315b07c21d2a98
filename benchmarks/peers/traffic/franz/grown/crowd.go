// The thousands of other clients: consumers and queue workers of franz-go, and mostly idle producers.
package main

import (
	"context"
	"encoding/json"
	"log"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const reportInterval = 250 * time.Millisecond

// A session of 45 s needs three heartbeats.
const maxHeartbeatInterval = 14 * time.Second

// The clients of one kind that start at once. At a fixed rate, a slow machine would begin with a reconnection storm.
const maxStarting = 3

// Member is a consumer or a queue worker.
type Member struct{ Group, Topic string }

// Crowd lists its clients.
type Crowd struct {
	Producers          []Producer
	Consumers, Workers []Member
	Interval           float64 `json:"interval_s"`
	// Slowdown multiplies the intervals of fetches, heartbeats and commits, which are otherwise those of Java.
	Slowdown float64

	mutex  sync.Mutex
	counts Counts
	served map[string]bool // the share groups that have got a job
}

// Counts are totals since the start.
type Counts struct {
	AtUs int64 `json:"at_us"`
	// The producers with an acknowledged record, the consumers that were assigned partitions, and the share groups
	// that have got a job.
	Ready    int `json:"ready"`
	Logins   int `json:"logins"`
	Acked    int `json:"acked"`
	Consumed int `json:"consumed"`
	Jobs     int `json:"jobs"`
	Errors   int `json:"errors"`
}

func seconds(count float64) time.Duration {
	return time.Duration(count * float64(time.Second))
}

func (crowd *Crowd) add(counter *int, amount int) {
	crowd.mutex.Lock()
	defer crowd.mutex.Unlock()
	*counter += amount
}

func (crowd *Crowd) failed(err error) {
	log.Print(err)
	crowd.add(&crowd.counts.Errors, 1)
}

// poll returns the number of records that a client has got.
func (crowd *Crowd) poll(client *kgo.Client) int {
	fetches := client.PollFetches(context.Background())
	fetches.EachError(func(_ string, _ int32, err error) { crowd.failed(err) })
	return fetches.NumRecords()
}

func (crowd *Crowd) consume(access *Access, member Member, started func()) {
	ready := sync.OnceFunc(func() { crowd.add(&crowd.counts.Ready, 1) })
	client := access.connect(kgo.ConsumerGroup(member.Group), kgo.ConsumeTopics(member.Topic),
		kgo.FetchMaxWait(seconds(0.5*crowd.Slowdown)), kgo.HeartbeatInterval(min(seconds(3*crowd.Slowdown), maxHeartbeatInterval)),
		kgo.AutoCommitInterval(seconds(5*crowd.Slowdown)),
		kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, assigned map[string][]int32) {
			if len(assigned) > 0 {
				ready()
			}
		}))
	client.Ping(context.Background())
	started()
	for {
		crowd.add(&crowd.counts.Consumed, crowd.poll(client))
	}
}

// work accepts each job with its next poll.
func (crowd *Crowd) work(access *Access, member Member, started func()) {
	client := access.connect(kgo.ShareGroup(member.Group), kgo.ConsumeTopics(member.Topic),
		kgo.FetchMaxWait(seconds(0.5*crowd.Slowdown)))
	client.Ping(context.Background())
	started()
	for {
		jobs := crowd.poll(client)
		crowd.mutex.Lock()
		crowd.counts.Jobs += jobs
		if jobs > 0 && !crowd.served[member.Group] {
			crowd.served[member.Group] = true
			crowd.counts.Ready++
		}
		crowd.mutex.Unlock()
	}
}

func startAll[T any](access *Access, clients []T, run func(*Access, T, func())) {
	starting := make(chan struct{}, maxStarting)
	for _, client := range clients {
		starting <- struct{}{}
		go run(access, client, func() { <-starting })
	}
}

func (crowd *Crowd) run(stop context.Context, access *Access, output *json.Encoder) {
	crowd.served = map[string]bool{}
	go startAll(access, crowd.Producers, crowd.produce)
	go startAll(access, crowd.Consumers, crowd.consume)
	go startAll(access, crowd.Workers, crowd.work)
	for ; stop.Err() == nil; time.Sleep(reportInterval) {
		crowd.mutex.Lock()
		counts := crowd.counts
		crowd.mutex.Unlock()
		counts.AtUs = time.Now().UnixMicro()
		check(output.Encode(counts))
	}
}
