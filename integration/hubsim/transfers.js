// Sends settled events. rhea needs about 20 µs per event, more than a client needs to read it. So this code encodes the
// frames itself, and writes many of them at once.

const HEAD = 38;
const [TRUE, FALSE] = [0x41, 0x42];

/**
 * Sends encoded messages as settled. The link must have credit for them. The session's window is ignored, because clients
 * always open one that covers the credit.
 */
export function sendSettled(link, messages) {
  const { session, connection } = link;
  const most = (connection.max_frame_size || 65536) - HEAD;
  const chunks = [];
  for (const message of messages) {
    const id = session.outgoing.next_delivery_id++;
    session.outgoing.next_pending_delivery++;
    link.delivery_count++;
    link.credit--;
    for (let from = 0; from === 0 || from < message.length; from += most) {
      const part = message.length <= most ? message : message.subarray(from, from + most);
      session.outgoing.next_transfer_id++;
      chunks.push(head(session.local.channel, link.local.handle, id, from + most < message.length, part.length), part);
    }
  }
  connection.socket.write(Buffer.concat(chunks));
}

// Encodes the header of a frame, and its performative: handle, delivery-id, delivery-tag, message-format, settled, more.
function head(channel, handle, id, more, length) {
  const b = Buffer.allocUnsafe(HEAD);
  b.writeUInt32BE(HEAD + length, 0);
  b.writeUInt32BE(0x02000000 + channel, 4);
  b.writeUInt32BE(0x005314c0, 8);
  b.writeUInt16BE(((HEAD - 13) << 8) + 11, 12);
  b[14] = 0x70;
  b.writeUInt32BE(handle, 15);
  b[19] = 0x70;
  b.writeUInt32BE(id, 20);
  b.writeUInt16BE(0xa004, 24);
  b.writeUInt32BE(id, 26);
  b[30] = 0x43;
  b[31] = TRUE;
  b[32] = more ? TRUE : FALSE;
  b.fill(0x40, 33); // the remaining fields are null
  return b;
}
