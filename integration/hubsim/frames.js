// AMQP allows a sender to omit null fields at the end of a frame, and rhea omits them. The service does not, and the Python
// client relies on it: it reads fields by their index without checking that they exist. So send all fields.

import rhea from 'rhea';
import frames from 'rhea/lib/frames.js';

const FIELDS = { open: 10, begin: 8, attach: 14, flow: 11, transfer: 11, disposition: 6, detach: 3, end: 1, close: 1 };

// The Python client also does not know the defaults of these fields.
const DEFAULTS = {
  open: { max_frame_size: 65536, channel_max: 4999 },
  begin: { handle_max: 255 },
  attach: { max_message_size: 1024 * 1024, properties: {} },
};

for (const [name, count] of Object.entries(FIELDS)) {
  const create = frames[name];
  frames[name] = (fields) => {
    const frame = create({ ...DEFAULTS[name], ...fields });
    for (let i = 0; i < count; i++) frame.value[i] ??= rhea.types.Null();
    return frame;
  };
}
