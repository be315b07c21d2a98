// The traffic generator in Go. The module benchmarks/peers/traffic/generators.py describes its input and output.
package main

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"slices"
	"sync"
	"time"
)

const maxSamples = 2e6

// The consumers begin when this is closed.
var filled = make(chan struct{})

// Plan is what the generator is to do.
type Plan struct {
	Brokers, Topic, User, Password         string
	Rate, Size, Producers, Groups, Members int
	CAFile                                 string  `json:"ca_file"`
	WarmUp                                 float64 `json:"warm_up_s"`
	Seconds                                float64 `json:"seconds"`
	Share, LZ4, Nats, Staggered            bool
	Prefetch                               int
	Keys                                   int64
	NoAcks                                 bool `json:"no_acks"`
	CommitEach                             bool `json:"commit_each"`
	HasBacklog                             bool `json:"has_backlog"`
	Backlog                                int
	FloorTopic                             string `json:"floor_topic"`
	TransactionMs                          int64  `json:"transaction_ms"`
	ConsumedTopic                          string `json:"consumed_topic"`
	ReplayedTopic                          string `json:"replayed_topic"`
	ReplayMBPerSecond                      int    `json:"replay_mb_per_s"`
}

// Results collects the latencies of the records that are due during the measurement.
type Results struct {
	mutex         sync.Mutex
	begin, end    time.Time
	every         uint64  // one in so many records is measured
	Sent          int     `json:"sent"`
	Failed        int     `json:"failed"`
	Throughput    int     `json:"acked_in_time"`
	Deliveries    int     `json:"consumed_in_time"`
	Transactions  int     `json:"transactions"`
	ReplayedBytes int     `json:"replayed_bytes"`
	Acked         []int64 `json:"ack_us"`
	Consumed      []int64 `json:"end_to_end_us"`
}

func (results *Results) covers(moment time.Time) bool {
	return !moment.Before(results.begin) && moment.Before(results.end)
}

func (results *Results) update(change func()) {
	results.mutex.Lock()
	defer results.mutex.Unlock()
	change()
}

// count adds to a counter during the measurement.
func (results *Results) count(counter *int, amount int) {
	results.update(func() {
		if results.covers(time.Now()) {
			*counter += amount
		}
	})
}

// measure calls `note` with the age of a record that is measured. Its value begins with the time when it was due.
func (results *Results) measure(value []byte, note func(ageUs int64)) {
	due := binary.BigEndian.Uint64(value)
	results.update(func() {
		if results.covers(time.UnixMicro(int64(due))) && (due*0x9e3779b97f4a7c15>>32)%results.every == 0 {
			note(time.Now().UnixMicro() - int64(due))
		}
	})
}

func (results *Results) acked(value []byte, err error) {
	if err != nil {
		results.update(func() { results.Failed++ })
		return
	}
	results.count(&results.Throughput, 1)
	results.measure(value, func(age int64) { results.Acked = append(results.Acked, age) })
}

func (results *Results) consumed(value []byte) {
	results.count(&results.Deliveries, 1)
	results.measure(value, func(age int64) { results.Consumed = append(results.Consumed, age) })
}

func groupName(number int) string {
	return fmt.Sprint("group-", number)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// schedule calls `send` with each of one producer's values when it is due.
func schedule(plan Plan, start time.Time, results *Results, send func(value []byte)) {
	template := make([]byte, plan.Size)
	rand.Read(template)
	if plan.LZ4 {
		clear(template[plan.Size/3:]) // franz-go does not compress what would not shrink
	}
	for number := 0; time.Now().Before(results.end); number++ {
		due := time.Now()
		if plan.Rate > 0 {
			due = start.Add(time.Duration(number*plan.Producers) * time.Second / time.Duration(plan.Rate))
			time.Sleep(time.Until(due))
		}
		value := slices.Clone(template)
		binary.BigEndian.PutUint64(value, uint64(due.UnixMicro()))
		results.measure(value, func(int64) { results.Sent++ })
		send(value)
	}
}

// fill produces the backlog that the consumers are to drain.
func fill(plan Plan, produce func(Plan, int, time.Time, *Results)) {
	const rate = 20_000
	plan.Rate, plan.Producers = rate, 1
	now := time.Now()
	results := &Results{every: 1, end: now.Add(time.Duration(plan.Backlog) * time.Second / rate)}
	results.begin = results.end
	produce(plan, 0, now, results)
	if results.Failed > 0 {
		log.Fatalf("%d records of the backlog have failed", results.Failed)
	}
}

func main() {
	var plan Plan
	check(json.NewDecoder(os.Stdin).Decode(&plan))
	results := &Results{Acked: []int64{}, Consumed: []int64{}, every: 1 + uint64(float64(plan.Rate)*plan.Seconds/maxSamples)}
	consume, produce := consumeKafka, produceKafka
	if plan.Nats {
		createStream(plan)
		consume, produce = consumeNats, produceNats
	}
	if plan.Share && plan.FloorTopic != "" {
		consume = writeInsteadOfJobs
	}
	if plan.ReplayedTopic != "" {
		startReplay(plan, results)
	}
	var assigned, produced sync.WaitGroup
	for number := range plan.Groups * plan.Members {
		assigned.Add(1)
		go consume(plan, groupName(number/plan.Members), results, sync.OnceFunc(assigned.Done))
	}
	assigned.Wait()
	if plan.Backlog > 0 {
		fill(plan, produce)
		plan.Producers = 0
	}
	close(filled)

	start := time.Now()
	results.update(func() {
		results.begin = start.Add(time.Duration(plan.WarmUp * float64(time.Second)))
		results.end = results.begin.Add(time.Duration(plan.Seconds * float64(time.Second)))
	})
	for number := range plan.Producers {
		first := start
		if plan.Staggered {
			first = start.Add(time.Duration(number) * time.Second / time.Duration(plan.Rate))
		}
		produced.Go(func() { produce(plan, number, first, results) })
	}
	time.Sleep(time.Until(results.begin))
	fmt.Println("begin")
	time.Sleep(time.Until(results.end))
	fmt.Println("end")
	produced.Wait()

	deadline := time.Now().Add(20 * time.Second)
	for isComplete := plan.HasBacklog; !isComplete && time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		results.update(func() { isComplete = len(results.Consumed) >= results.Sent*plan.Groups })
	}
	results.update(func() { json.NewEncoder(os.Stdout).Encode(results) })
}
