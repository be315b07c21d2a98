// Producers and consumers of a NATS JetStream stream with a replica on each server: a work queue, or a log with groups.
package main

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func connectNats(plan Plan) jetstream.JetStream {
	connection, err := nats.Connect(plan.Brokers)
	check(err)
	client, err := jetstream.New(connection, jetstream.WithPublishAsyncMaxPending(1<<20))
	check(err)
	return client
}

func createStream(plan Plan) {
	config := jetstream.StreamConfig{Name: plan.Topic, Replicas: len(strings.Split(plan.Brokers, ","))}
	consumer := jetstream.ConsumerConfig{AckPolicy: jetstream.AckAllPolicy, MaxAckPending: -1}
	if plan.Share {
		config.Retention = jetstream.WorkQueuePolicy
		consumer = jetstream.ConsumerConfig{AckPolicy: jetstream.AckExplicitPolicy}
	}
	stream, err := connectNats(plan).CreateStream(context.Background(), config)
	check(err)
	for group := range plan.Groups {
		consumer.Durable = groupName(group)
		_, err = stream.CreateConsumer(context.Background(), consumer)
		check(err)
	}
}

// A member of a share group gets its next jobs only when its acknowledgements are stored. So a worker waits for the acknowledgement of
// each job if it takes one at a time, and otherwise for that of the last job that is available.
// A member of a consumer group commits once a second, and so acknowledges all messages at that interval.
func consumeNats(plan Plan, group string, results *Results, onAssigned func()) {
	consumer, err := connectNats(plan).Consumer(context.Background(), plan.Topic, group)
	check(err)
	onAssigned()
	<-filled
	committedAt := time.Now()
	_, err = consumer.Consume(func(message jetstream.Msg) {
		results.consumed(message.Data())
		if !plan.Share {
			if time.Since(committedAt) >= time.Second {
				committedAt = time.Now()
				check(message.Ack())
			}
			return
		}
		metadata, err := message.Metadata()
		check(err)
		if plan.Prefetch == 1 || metadata.NumPending == 0 {
			check(message.DoubleAck(context.Background()))
		} else {
			check(message.Ack())
		}
	}, jetstream.PullMaxMessages(cmp.Or(plan.Prefetch, 500)))
	check(err)
}

func produceNats(plan Plan, _ int, start time.Time, results *Results) {
	client, pending := connectNats(plan), make(chan jetstream.PubAckFuture, 10_000)
	go func() {
		defer close(pending)
		schedule(plan, start, results, func(value []byte) {
			future, err := client.PublishAsync(plan.Topic, value)
			check(err)
			pending <- future
		})
	}()
	for future := range pending {
		select {
		case <-future.Ok():
			results.acked(future.Msg().Data, nil)
		case err := <-future.Err():
			results.acked(future.Msg().Data, err)
		}
	}
}
