// Package record defines the keys and values that Tenure stores in etcd, as specified in docs/wire-format.md. It
// decodes them strictly, because a consumer that resumed from a misread position would lose events. It sends no
// requests.
package record
