// The traffic generator with franz-go. The module benchmarks/peers/traffic/generators.py describes its input and output.
package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"log"
	mathrand "math/rand"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// Plan is what the generator is to do.
type Plan struct {
	Brokers, Topic, User, Password         string
	Rate, Size, Producers, Groups, Members int
	CAFile                                 string  `json:"ca_file"`
	WarmUp                                 float64 `json:"warm_up_s"`
	Seconds                                float64 `json:"seconds"`
}

// Results collects the latencies of the records that are due during the measurement.
type Results struct {
	mutex      sync.Mutex
	begin, end time.Time
	Sent       int     `json:"sent"`
	Failed     int     `json:"failed"`
	Throughput int     `json:"acked_in_time"`
	Acked      []int64 `json:"ack_us"`
	Consumed   []int64 `json:"end_to_end_us"`
}

func (results *Results) covers(moment time.Time) bool {
	return !moment.Before(results.begin) && moment.Before(results.end)
}

func (results *Results) update(change func()) {
	results.mutex.Lock()
	defer results.mutex.Unlock()
	change()
}

func connect(plan Plan, options ...kgo.Opt) *kgo.Client {
	options = append(options, kgo.SeedBrokers(strings.Split(plan.Brokers, ",")...))
	if plan.CAFile != "" {
		pem, err := os.ReadFile(plan.CAFile)
		roots := x509.NewCertPool()
		if err != nil || !roots.AppendCertsFromPEM(pem) {
			log.Fatalf("%s has no certificate: %v", plan.CAFile, err)
		}
		credentials := scram.Auth{User: plan.User, Pass: plan.Password}
		options = append(options, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}), kgo.SASL(credentials.AsSha256Mechanism()))
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func consume(plan Plan, group int, results *Results, onAssigned func()) {
	client := connect(plan,
		kgo.ConsumerGroup(fmt.Sprintf("group-%d", group)),
		kgo.ConsumeTopics(plan.Topic),
		kgo.AutoCommitInterval(time.Second),
		kgo.HeartbeatInterval(500*time.Millisecond),
		kgo.FetchMaxWait(500*time.Millisecond),
		kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { onAssigned() }))
	for {
		fetches := client.PollFetches(context.Background())
		results.update(func() {
			fetches.EachRecord(func(record *kgo.Record) {
				due := time.UnixMicro(int64(binary.BigEndian.Uint64(record.Value)))
				if results.covers(due) {
					results.Consumed = append(results.Consumed, time.Since(due).Microseconds())
				}
			})
		})
	}
}

func produce(plan Plan, start time.Time, results *Results) {
	client := connect(plan,
		kgo.DefaultProduceTopic(plan.Topic),
		kgo.ProducerLinger(time.Millisecond),
		kgo.ProducerBatchCompression(kgo.NoCompression()))
	template := make([]byte, plan.Size)
	rand.Read(template)
	sent := 0
	for number := 0; time.Now().Before(results.end); number++ {
		due := time.Now()
		if plan.Rate > 0 {
			due = start.Add(time.Duration(number*plan.Producers) * time.Second / time.Duration(plan.Rate))
			time.Sleep(time.Until(due))
		}
		due = time.UnixMicro(due.UnixMicro())
		record := &kgo.Record{Key: binary.BigEndian.AppendUint64(nil, mathrand.Uint64()), Value: slices.Clone(template)}
		binary.BigEndian.PutUint64(record.Value, uint64(due.UnixMicro()))
		if results.covers(due) {
			sent++
		}
		client.Produce(context.Background(), record, func(_ *kgo.Record, err error) {
			now := time.Now()
			results.update(func() {
				if err != nil {
					results.Failed++
					return
				}
				if results.covers(now) {
					results.Throughput++
				}
				if results.covers(due) {
					results.Acked = append(results.Acked, now.Sub(due).Microseconds())
				}
			})
		})
	}
	results.update(func() { results.Sent += sent })
	deadline, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	client.Flush(deadline)
}

func main() {
	var plan Plan
	if err := json.NewDecoder(os.Stdin).Decode(&plan); err != nil {
		log.Fatal(err)
	}
	results := &Results{Acked: []int64{}, Consumed: []int64{}}
	var assigned, produced sync.WaitGroup
	for number := range plan.Groups * plan.Members {
		assigned.Add(1)
		go consume(plan, number/plan.Members, results, sync.OnceFunc(assigned.Done))
	}
	assigned.Wait()

	start := time.Now()
	results.update(func() {
		results.begin = start.Add(time.Duration(plan.WarmUp * float64(time.Second)))
		results.end = results.begin.Add(time.Duration(plan.Seconds * float64(time.Second)))
	})
	for range plan.Producers {
		produced.Go(func() { produce(plan, start, results) })
	}
	time.Sleep(time.Until(results.begin))
	fmt.Println("begin")
	time.Sleep(time.Until(results.end))
	fmt.Println("end")
	produced.Wait()

	deadline := time.Now().Add(20 * time.Second)
	for isComplete := false; !isComplete && time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		results.update(func() { isComplete = len(results.Consumed) >= results.Sent*plan.Groups })
	}
	results.update(func() { json.NewEncoder(os.Stdout).Encode(results) })
}
