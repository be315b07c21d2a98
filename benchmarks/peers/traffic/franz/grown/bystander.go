// The producer and the consumer whose latency is measured.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"log"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const bystanderBytes = 1024
const retryInterval = 100 * time.Millisecond

// How long the last records may take.
const drainTime = 60 * time.Second

// Bystander sends Rate records per second to a topic that nobody else uses, and reads them.
type Bystander struct {
	Topic string
	Rate  int
}

// Timing has the latencies of one record, counted from when it was due. They are -1 until it has arrived.
type Timing struct {
	DueUs      int64 `json:"due_us"`
	AckUs      int64 `json:"ack_us"`
	EndToEndUs int64 `json:"end_to_end_us"`
}

func (bystander *Bystander) run(stop context.Context, access *Access, output *json.Encoder) {
	var mutex sync.Mutex
	var pending sync.WaitGroup
	var timings []*Timing
	note := func(field *int64, dueUs int64) {
		if *field < 0 {
			*field = time.Now().UnixMicro() - dueUs
			pending.Done()
		}
	}
	// The defaults of several seconds between attempts would hide how soon a new leader serves.
	refresh := kgo.MetadataMinAge(retryInterval)
	retry := kgo.RetryBackoffFn(func(int) time.Duration { return retryInterval })
	producer := access.connect(refresh, retry, kgo.DefaultProduceTopic(bystander.Topic), kgo.ProducerLinger(0),
		kgo.MaxBufferedRecords(1<<20))
	consumer := access.connect(refresh, retry, kgo.ConsumeTopics(bystander.Topic))
	go func() {
		for {
			consumer.PollFetches(context.Background()).EachRecord(func(record *kgo.Record) {
				mutex.Lock()
				defer mutex.Unlock()
				timing := timings[binary.BigEndian.Uint64(record.Key)]
				note(&timing.EndToEndUs, timing.DueUs)
			})
		}
	}()
	start, value := time.Now(), make([]byte, bystanderBytes)
	for number := 0; stop.Err() == nil; number++ {
		due := start.Add(time.Duration(number) * time.Second / time.Duration(bystander.Rate))
		time.Sleep(time.Until(due))
		timing := &Timing{due.UnixMicro(), -1, -1}
		mutex.Lock()
		timings = append(timings, timing)
		mutex.Unlock()
		pending.Add(2)
		record := &kgo.Record{Key: binary.BigEndian.AppendUint64(nil, uint64(number)), Value: value}
		producer.Produce(context.Background(), record, func(_ *kgo.Record, err error) {
			mutex.Lock()
			defer mutex.Unlock()
			if err == nil {
				note(&timing.AckUs, timing.DueUs)
			} else {
				log.Print(err)
			}
		})
	}
	drained, cancel := context.WithTimeout(context.Background(), drainTime)
	go func() {
		pending.Wait()
		cancel()
	}()
	<-drained.Done()
	mutex.Lock()
	for _, timing := range timings {
		check(output.Encode(timing))
	}
}
