CREATE TABLE public.effects (
    consumer_group text,
    partition text,
    number bigint
);
CREATE TABLE public.tenure_events (
    id bigint NOT NULL,
    stream_id bigint NOT NULL,
    epoch bigint NOT NULL,
    version bigint DEFAULT 0 NOT NULL,
    bucket bigint DEFAULT 0 NOT NULL,
    events int8multirange NOT NULL
)
WITH (fillfactor='10');
ALTER TABLE public.tenure_events ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.tenure_events_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE public.tenure_forget (
    request text NOT NULL
);
CREATE TABLE public.tenure_identity (
    single boolean DEFAULT true NOT NULL,
    id uuid DEFAULT gen_random_uuid() NOT NULL,
    version integer DEFAULT 1 NOT NULL,
    CONSTRAINT tenure_identity_single_check CHECK (single)
);
CREATE TABLE public.tenure_part (
    id bigint NOT NULL,
    handler text NOT NULL,
    consumer_group text NOT NULL,
    part text NOT NULL,
    epoch bigint NOT NULL,
    steps bigint DEFAULT 0 NOT NULL,
    bucket bigint DEFAULT 0 NOT NULL,
    "position" json,
    done boolean DEFAULT false NOT NULL
);
ALTER TABLE public.tenure_part ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.tenure_part_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE public.tenure_stream (
    id bigint NOT NULL,
    consumer_group text NOT NULL,
    partition text NOT NULL,
    generation text NOT NULL,
    epoch bigint NOT NULL
);
ALTER TABLE public.tenure_stream ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.tenure_stream_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
INSERT INTO public.effects (consumer_group, partition, number) VALUES
	('local/orders/once', '2', 6),
	('local/orders/once', '2', 7),
	('local/orders/once', '2', 16),
	('local/orders/once', '2', 17),
	('local/orders/once', '2', 26),
	('local/orders/once', '2', 27),
	('local/orders/once', '2', 36),
	('local/orders/once', '2', 37),
	('local/orders/once', '2', 46),
	('local/orders/once', '2', 47),
	('local/orders/once', '0', 6),
	('local/orders/once', '0', 7),
	('local/orders/once', '0', 16),
	('local/orders/once', '0', 17),
	('local/orders/once', '0', 26),
	('local/orders/once', '0', 27),
	('local/orders/once', '0', 36),
	('local/orders/once', '0', 37),
	('local/orders/once', '0', 46),
	('local/orders/once', '0', 47),
	('local/orders/once', '2', 0),
	('local/orders/once', '2', 2),
	('local/orders/once', '2', 1),
	('local/orders/once', '2', 3),
	('local/orders/once', '2', 10),
	('local/orders/once', '2', 11),
	('local/orders/once', '2', 12),
	('local/orders/once', '2', 13),
	('local/orders/once', '2', 20),
	('local/orders/once', '2', 4),
	('local/orders/once', '2', 5),
	('local/orders/once', '2', 14),
	('local/orders/once', '2', 15),
	('local/orders/once', '2', 24),
	('local/orders/once', '2', 25),
	('local/orders/once', '2', 34),
	('local/orders/once', '2', 35),
	('local/orders/once', '2', 44),
	('local/orders/once', '2', 45),
	('local/orders/once', '2', 22),
	('local/orders/once', '1', 6),
	('local/orders/once', '2', 21),
	('local/orders/once', '2', 23),
	('local/orders/once', '2', 32),
	('local/orders/once', '2', 33),
	('local/orders/once', '2', 42),
	('local/orders/once', '2', 43),
	('local/orders/once', '2', 30),
	('local/orders/once', '2', 31),
	('local/orders/once', '2', 40),
	('local/orders/once', '2', 41),
	('local/orders/once', '1', 7),
	('local/orders/once', '1', 16),
	('local/orders/once', '1', 17),
	('local/orders/once', '1', 26),
	('local/orders/once', '1', 27),
	('local/orders/once', '1', 36),
	('local/orders/once', '1', 37),
	('local/orders/once', '1', 46),
	('local/orders/once', '1', 47),
	('local/orders/once', '0', 4),
	('local/orders/once', '0', 0),
	('local/orders/once', '0', 1),
	('local/orders/once', '0', 10),
	('local/orders/once', '0', 2),
	('local/orders/once', '0', 11),
	('local/orders/once', '0', 3),
	('local/orders/once', '0', 20),
	('local/orders/once', '0', 12),
	('local/orders/once', '0', 21),
	('local/orders/once', '0', 13),
	('local/orders/once', '0', 5),
	('local/orders/once', '0', 30),
	('local/orders/once', '0', 22),
	('local/orders/once', '0', 14),
	('local/orders/once', '0', 23),
	('local/orders/once', '0', 31),
	('local/orders/once', '0', 15),
	('local/orders/once', '0', 32),
	('local/orders/once', '0', 40),
	('local/orders/once', '0', 24),
	('local/orders/once', '0', 33),
	('local/orders/once', '0', 41),
	('local/orders/once', '0', 25),
	('local/orders/once', '0', 42),
	('local/orders/once', '0', 34),
	('local/orders/once', '0', 43),
	('local/orders/once', '0', 35),
	('local/orders/once', '0', 44),
	('local/orders/once', '0', 45),
	('local/orders/once', '0', 8),
	('local/orders/once', '0', 9),
	('local/orders/once', '0', 18),
	('local/orders/once', '0', 19),
	('local/orders/once', '0', 28),
	('local/orders/once', '0', 29),
	('local/orders/once', '0', 38),
	('local/orders/once', '0', 39),
	('local/orders/once', '0', 48),
	('local/orders/once', '0', 49),
	('local/orders/once', '2', 8),
	('local/orders/once', '2', 9),
	('local/orders/once', '2', 18),
	('local/orders/once', '2', 19),
	('local/orders/once', '2', 28),
	('local/orders/once', '2', 29),
	('local/orders/once', '2', 38),
	('local/orders/once', '2', 39),
	('local/orders/once', '2', 48),
	('local/orders/once', '2', 49),
	('local/orders/once', '1', 4),
	('local/orders/once', '1', 5),
	('local/orders/once', '1', 14),
	('local/orders/once', '1', 15),
	('local/orders/once', '1', 24),
	('local/orders/once', '1', 25),
	('local/orders/once', '1', 34),
	('local/orders/once', '1', 35),
	('local/orders/once', '1', 44),
	('local/orders/once', '1', 45),
	('local/orders/once', '1', 8),
	('local/orders/once', '1', 2),
	('local/orders/once', '1', 3),
	('local/orders/once', '1', 12),
	('local/orders/once', '1', 13),
	('local/orders/once', '1', 22),
	('local/orders/once', '1', 23),
	('local/orders/once', '1', 9),
	('local/orders/once', '1', 32),
	('local/orders/once', '1', 18),
	('local/orders/once', '1', 19),
	('local/orders/once', '1', 28),
	('local/orders/once', '1', 33),
	('local/orders/once', '1', 29),
	('local/orders/once', '1', 42),
	('local/orders/once', '1', 38),
	('local/orders/once', '1', 39),
	('local/orders/once', '1', 0),
	('local/orders/once', '1', 1),
	('local/orders/once', '1', 48),
	('local/orders/once', '1', 10),
	('local/orders/once', '1', 49),
	('local/orders/once', '1', 11),
	('local/orders/once', '1', 20),
	('local/orders/once', '1', 21),
	('local/orders/once', '1', 30),
	('local/orders/once', '1', 31),
	('local/orders/once', '1', 40),
	('local/orders/once', '1', 41),
	('local/orders/once', '1', 43),
	('local/orders/once', '2', 40),
	('local/orders/once', '2', 41),
	('local/orders/once', '2', 42),
	('local/orders/once', '2', 43),
	('local/orders/once', '2', 46),
	('local/orders/once', '2', 47),
	('local/orders/once', '2', 48),
	('local/orders/once', '2', 49),
	('local/orders/once', '2', 44),
	('local/orders/once', '2', 45),
	('local/invoices/once', 'part-002', 0),
	('local/invoices/once', 'part-002', 1),
	('local/invoices/once', 'part-003', 0),
	('local/invoices/once', 'part-002', 2),
	('local/invoices/once', 'part-001', 0),
	('local/invoices/once', 'part-004', 0),
	('local/invoices/once', 'part-003', 1),
	('local/invoices/once', 'part-003', 2),
	('local/invoices/once', 'part-004', 1),
	('local/invoices/once', 'part-004', 2),
	('local/invoices/once', 'part-005', 0),
	('local/invoices/once', 'part-005', 1),
	('local/invoices/once', 'part-006', 0),
	('local/invoices/once', 'part-005', 2),
	('local/invoices/once', 'part-007', 0),
	('local/invoices/once', 'part-008', 0);
INSERT INTO public.tenure_events (id, stream_id, epoch, version, bucket, events) OVERRIDING SYSTEM VALUE VALUES
	(13, 3, 2973497233259836757, 0, 0, '{[0,50)}'),
	(14, 2, 3359283088758312182, 0, 0, '{[0,50)}'),
	(15, 1, 3949318477360522668, 1, 0, '{[0,42)}'),
	(16, 1, 3949318477360522668, 2, 0, '{[46,50)}'),
	(17, 1, 3949318477360522668, 1, 0, '{[42,44)}'),
	(18, 1, 3949318477360522668, 1, 0, '{[44,46)}');
INSERT INTO public.tenure_forget (request) VALUES
	('JIMMSJ6TACVP6TKJICT53XXNQX');
INSERT INTO public.tenure_identity (single, id, version) VALUES
	(true, '2938767f-8b6b-4cbb-b1a9-18ffe30c0bb7', 1);
INSERT INTO public.tenure_part (id, handler, consumer_group, part, epoch, steps, bucket, "position", done) OVERRIDING SYSTEM VALUE VALUES
	(1, 'invoice', 'local/invoices/once', 'part-000', 5511774938291048984, 0, 0, NULL, false),
	(2, 'invoice', 'local/invoices/once', 'part-002', 6819313842592698373, 3, 0, '{"step":3}', true),
	(3, 'invoice', 'local/invoices/once', 'part-003', 2440124032557740130, 3, 0, '{"step":3}', true),
	(5, 'invoice', 'local/invoices/once', 'part-004', 4431518250994982253, 3, 0, '{"step":3}', true),
	(7, 'invoice', 'local/invoices/once', 'part-006', 5245863782258952137, 1, 0, '{"step":1}', false),
	(6, 'invoice', 'local/invoices/once', 'part-005', 2560186522919454210, 3, 0, '{"step":3}', true),
	(8, 'invoice', 'local/invoices/once', 'part-007', 3110727780032384274, 1, 0, '{"step":1}', false),
	(9, 'invoice', 'local/invoices/once', 'part-008', 8791422240267697696, 1, 0, '{"step":1}', false),
	(4, 'invoice', 'local/invoices/once', 'part-001', 5549855606547234398, 1, 0, '{"step":1}', false);
INSERT INTO public.tenure_stream (id, consumer_group, partition, generation, epoch) OVERRIDING SYSTEM VALUE VALUES
	(2, 'local/orders/once', '0', 'first', 3359283088758312182),
	(3, 'local/orders/once', '1', 'first', 2973497233259836757),
	(1, 'local/orders/once', '2', 'first', 3949318477360522668);
SELECT pg_catalog.setval('public.tenure_events_id_seq', 18, true);
SELECT pg_catalog.setval('public.tenure_part_id_seq', 11, true);
SELECT pg_catalog.setval('public.tenure_stream_id_seq', 6, true);
ALTER TABLE ONLY public.tenure_events
    ADD CONSTRAINT tenure_events_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.tenure_forget
    ADD CONSTRAINT tenure_forget_pkey PRIMARY KEY (request);
ALTER TABLE ONLY public.tenure_identity
    ADD CONSTRAINT tenure_identity_pkey PRIMARY KEY (single);
ALTER TABLE ONLY public.tenure_part
    ADD CONSTRAINT tenure_part_handler_consumer_group_part_key UNIQUE (handler, consumer_group, part);
ALTER TABLE ONLY public.tenure_part
    ADD CONSTRAINT tenure_part_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.tenure_stream
    ADD CONSTRAINT tenure_stream_consumer_group_partition_generation_key UNIQUE (consumer_group, partition, generation);
ALTER TABLE ONLY public.tenure_stream
    ADD CONSTRAINT tenure_stream_pkey PRIMARY KEY (id);
CREATE INDEX tenure_events_bucket ON public.tenure_events USING btree (((id + 0)), bucket);
CREATE INDEX tenure_events_stream ON public.tenure_events USING btree (stream_id);
CREATE INDEX tenure_part_bucket ON public.tenure_part USING btree (((id + 0)), bucket);
CREATE INDEX tenure_stream_partition ON public.tenure_stream USING btree (partition, generation);
ALTER TABLE ONLY public.tenure_events
    ADD CONSTRAINT tenure_events_stream_id_fkey FOREIGN KEY (stream_id) REFERENCES public.tenure_stream(id) ON DELETE CASCADE;
