// The judge's driver for franz-go. tests/system/judge/clients.py says what its orders mean.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

type order struct {
	ID, Last                                                            int64
	Do, Address, Topic, Producer, Codec, Transactional, Group, Protocol string
	Idempotent, Wait, Committed, Commit                                 bool
	Configs                                                             map[string]string
	Records                                                             [][]any
}

const patient = 20 * time.Second

var (
	producers sync.Map
	codecs    = map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
	}
)

func main() {
	var speaking sync.Mutex
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var given order
		if input.Decode(&given) != nil {
			return
		}
		go func() {
			within, cancel := context.WithTimeout(context.Background(), patient)
			defer cancel()
			seen, err := given.obey(within)
			speaking.Lock()
			defer speaking.Unlock()
			output.Encode(map[string]any{"id": given.ID, "seen": seen, "error": name(err)})
		}()
	}
}

func name(err error) string {
	if told, ok := errors.AsType[*kerr.Error](err); ok {
		return told.Message
	} else if err != nil {
		return err.Error()
	}
	return ""
}

func (o order) client(more ...kgo.Opt) (*kgo.Client, error) {
	soon := func(int) time.Duration { return 10 * time.Millisecond }
	return kgo.NewClient(append(more, kgo.SeedBrokers(o.Address), kgo.RetryBackoffFn(soon), kgo.MetadataMinAge(50*time.Millisecond))...)
}

func (o order) obey(within context.Context) (any, error) {
	switch o.Do {
	case "create":
		return nil, o.create(within)
	case "open":
		return nil, o.open(within)
	case "read":
		return o.read(within)
	}
	found, there := producers.Load(o.Producer)
	if !there {
		return nil, nil
	}
	producer := found.(*kgo.Client)
	switch o.Do {
	case "begin":
		return nil, producer.BeginTransaction()
	case "send":
		return o.send(within, producer)
	case "close":
		producers.Delete(o.Producer)
		producer.Close()
		return nil, nil
	}
	if err := producer.AbortBufferedRecords(within); err != nil {
		return nil, err
	}
	return nil, producer.EndTransaction(within, o.Do == "commit")
}

func (o order) create(within context.Context) error {
	client, err := o.client()
	if err != nil {
		return err
	}
	defer client.Close()
	topic := kmsg.CreateTopicsRequestTopic{Topic: o.Topic, NumPartitions: 1, ReplicationFactor: 1}
	for key, value := range o.Configs {
		topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: key, Value: &value})
	}
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = append(request.Topics, topic)
	answer, err := request.RequestWith(within, client)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(answer.Topics[0].ErrorCode)
}

func (o order) open(within context.Context) error {
	options := []kgo.Opt{kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ManualFlushing(), kgo.ProducerBatchCompression(codecs[o.Codec])}
	if o.Transactional != "" {
		options = append(options, kgo.TransactionalID(o.Transactional))
	} else if !o.Idempotent {
		options = append(options, kgo.DisableIdempotentWrite())
	}
	client, err := o.client(options...)
	if err == nil {
		producers.Store(o.Producer, client)
		_, _, err = client.ProducerID(within)
	}
	return err
}

func (o order) send(within context.Context, producer *kgo.Client) (any, error) {
	told := make(chan kgo.ProduceResult, len(o.Records))
	for _, row := range o.Records {
		record := &kgo.Record{Topic: o.Topic, Value: []byte(row[1].(string)), Timestamp: time.UnixMilli(int64(row[2].(float64)))}
		if key, there := row[0].(string); there {
			record.Key = []byte(key)
		}
		producer.Produce(context.Background(), record, func(made *kgo.Record, err error) { told <- kgo.ProduceResult{Record: made, Err: err} })
	}
	if !o.Wait {
		return nil, nil
	}
	if err := producer.Flush(within); err != nil {
		return nil, err
	}
	var offsets []int64
	for range o.Records {
		result := <-told
		if result.Err != nil {
			return nil, result.Err
		}
		offsets = append(offsets, result.Record.Offset)
	}
	return offsets, nil
}

func text(data []byte) any {
	if data == nil {
		return nil
	}
	return string(data)
}

func (o order) read(within context.Context) (any, error) {
	options := []kgo.Opt{kgo.ConsumeTopics(o.Topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.FetchMaxWait(50 * time.Millisecond)}
	if o.Committed {
		options = append(options, kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	}
	if o.Group != "" {
		options = append(options, kgo.ConsumerGroup(o.Group), kgo.DisableAutoCommit())
	}
	if o.Protocol == "consumer" {
		options = append(options, kgo.ServerSideBalancer())
	}
	client, err := o.client(options...)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	var found [][]any
	var last *kgo.Record
	for last == nil || last.Offset < o.Last {
		fetches := client.PollFetches(within)
		if err := fetches.Err(); err != nil {
			return nil, err
		}
		fetches.EachRecord(func(record *kgo.Record) {
			if record.Partition == 0 {
				found, last = append(found, []any{record.Offset, text(record.Key), text(record.Value)}), record
			}
		})
	}
	if o.Commit {
		err = client.CommitRecords(within, last)
	}
	return found, err
}
