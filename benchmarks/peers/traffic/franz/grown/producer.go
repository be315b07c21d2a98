// An idempotent producer for one partition, with one connection. A client of franz-go would open three.
package main

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand"
	"net"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	requestTimeout = 30 * time.Second
	maxBackoff     = time.Second
	valueBytes     = 200
	keys           = 4
	// The fields of a batch before its length ends, and before its checksum ends.
	lengthEnd, checksumEnd = 12, 21
)

var formatter = kmsg.NewRequestFormatter(kmsg.FormatterClientID("grown"))
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Producer writes one record per interval. If it IsTransient, each is written by a new producer on a new connection.
type Producer struct {
	Topic       string
	Partition   int32
	IsTransient bool `json:"is_transient"`

	connection net.Conn
	leader     string
	identity   *kmsg.InitProducerIDResponse
	sequence   int32
}

func (crowd *Crowd) produce(access *Access, producer Producer, started func()) {
	ready := sync.OnceFunc(func() {
		crowd.add(&crowd.counts.Ready, 1)
		started()
	})
	// Each producer keeps a random phase, so that the records are spread evenly however they were delayed.
	interval := seconds(crowd.Interval)
	phase := time.Now().Add(-seconds(rand.Float64() * crowd.Interval))
	for {
		for err := producer.attempt(crowd, access); err != nil; err = producer.attempt(crowd, access) {
			crowd.failed(err)
			producer.disconnect()
			producer.leader = ""
			time.Sleep(maxBackoff/2 + time.Duration(rand.Int63n(int64(maxBackoff/2))))
		}
		ready()
		crowd.add(&crowd.counts.Acked, 1)
		if producer.IsTransient {
			producer.disconnect()
			producer.identity, producer.sequence = nil, 0
		}
		time.Sleep(interval - time.Since(phase)%interval)
	}
}

// attempt sends the next record once, after connecting to the leader if necessary.
func (producer *Producer) attempt(crowd *Crowd, access *Access) error {
	for producer.connection == nil {
		address := producer.leader
		if address == "" {
			address = access.Brokers[rand.Intn(len(access.Brokers))]
		}
		if err := producer.authenticate(access, address); err != nil {
			return err
		}
		crowd.add(&crowd.counts.Logins, 1)
		if err := producer.findLeader(); err != nil {
			return err
		}
		if producer.leader != address {
			producer.disconnect()
		}
	}
	if producer.identity == nil {
		identity, err := call[*kmsg.InitProducerIDResponse](producer, kmsg.NewPtrInitProducerIDRequest(), 1)
		if err != nil {
			return err
		}
		if err := kerr.ErrorForCode(identity.ErrorCode); err != nil {
			return err
		}
		producer.identity = identity
	}
	return producer.write()
}

func (producer *Producer) disconnect() {
	if producer.connection != nil {
		producer.connection.Close()
		producer.connection = nil
	}
}

// call needs a version without tagged fields.
func call[R kmsg.Response](producer *Producer, request kmsg.Request, version int16) (R, error) {
	request.SetVersion(version)
	response, connection := request.ResponseKind().(R), producer.connection
	connection.SetDeadline(time.Now().Add(requestTimeout))
	if _, err := connection.Write(formatter.AppendRequest(nil, request, 1)); err != nil {
		return response, err
	}
	var header [8]byte
	if _, err := io.ReadFull(connection, header[:]); err != nil {
		return response, err
	}
	body := make([]byte, binary.BigEndian.Uint32(header[:])-4)
	if _, err := io.ReadFull(connection, body); err != nil {
		return response, err
	}
	return response, response.ReadFrom(body)
}

func (producer *Producer) authenticate(access *Access, address string) error {
	connection, err := tls.DialWithDialer(&net.Dialer{Timeout: requestTimeout}, "tcp", address, access.tls)
	if err != nil {
		return err
	}
	producer.connection = connection
	mechanism := access.mechanism()
	if _, err := call[*kmsg.ApiVersionsResponse](producer, kmsg.NewPtrApiVersionsRequest(), 2); err != nil {
		return err
	}
	handshake := &kmsg.SASLHandshakeRequest{Mechanism: mechanism.Name()}
	if _, err := call[*kmsg.SASLHandshakeResponse](producer, handshake, 1); err != nil {
		return err
	}
	session, message, err := mechanism.Authenticate(context.Background(), address)
	for isDone := false; err == nil && !isDone; {
		var response *kmsg.SASLAuthenticateResponse
		request := &kmsg.SASLAuthenticateRequest{SASLAuthBytes: message}
		if response, err = call[*kmsg.SASLAuthenticateResponse](producer, request, 1); err != nil {
			return err
		}
		if err = kerr.ErrorForCode(response.ErrorCode); err == nil {
			isDone, message, err = session.Challenge(response.SASLAuthBytes)
		}
	}
	return err
}

func (producer *Producer) findLeader() error {
	request := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &producer.Topic}}}
	metadata, err := call[*kmsg.MetadataResponse](producer, request, 8)
	if err != nil {
		return err
	}
	for _, partition := range metadata.Topics[0].Partitions {
		for _, broker := range metadata.Brokers {
			if partition.Partition == producer.Partition && broker.NodeID == partition.Leader {
				producer.leader = net.JoinHostPort(broker.Host, fmt.Sprint(broker.Port))
				return nil
			}
		}
	}
	return kerr.LeaderNotAvailable
}

func (producer *Producer) write() error {
	partitions := []kmsg.ProduceRequestTopicPartition{{Partition: producer.Partition, Records: producer.batch()}}
	request := &kmsg.ProduceRequest{Acks: -1, TimeoutMillis: int32(requestTimeout.Milliseconds()),
		Topics: []kmsg.ProduceRequestTopic{{Topic: producer.Topic, Partitions: partitions}}}
	response, err := call[*kmsg.ProduceResponse](producer, request, 8)
	if err == nil {
		err = kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
	}
	if err == nil {
		producer.sequence++
	}
	return err
}

func (producer *Producer) batch() []byte {
	record := kmsg.Record{Key: []byte{byte(rand.Intn(keys))}, Value: make([]byte, valueBytes)}
	record.Length = int32(len(record.AppendTo(nil)) - 1) // a length of 0 takes one byte
	now := time.Now().UnixMilli()
	batch := kmsg.RecordBatch{PartitionLeaderEpoch: -1, Magic: 2, FirstTimestamp: now, MaxTimestamp: now,
		ProducerID: producer.identity.ProducerID, ProducerEpoch: producer.identity.ProducerEpoch,
		FirstSequence: producer.sequence, NumRecords: 1, Records: record.AppendTo(nil)}
	draft := batch.AppendTo(nil)
	batch.Length, batch.CRC = int32(len(draft)-lengthEnd), int32(crc32.Checksum(draft[checksumEnd:], castagnoli))
	return batch.AppendTo(nil)
}
