// Package blobapi implements the subset of the Azure Blob storage REST API that the checkpoint stores of the Event Hubs
// SDKs use: it authenticates and parses their requests, and encodes the responses. It keeps no state. Package serve
// decides what to answer.
//
// The SDKs store each record as the metadata of an empty blob:
//
//	/ACCOUNT/CONTAINER/NAMESPACE/HUB/GROUP/ownership/PARTITION     ownerid
//	/ACCOUNT/CONTAINER/NAMESPACE/HUB/GROUP/checkpoint/PARTITION    sequencenumber, offset
package blobapi
