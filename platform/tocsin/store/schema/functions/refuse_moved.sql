-- Refuse a write to a partition that is moving, or has moved, to another shard.
CREATE OR REPLACE FUNCTION refuse_moved()
RETURNS trigger LANGUAGE plpgsql
AS $$
DECLARE
    part smallint;
    refused boolean;
BEGIN
    IF TG_OP = 'DELETE' THEN part := OLD.partition_id; ELSE part := NEW.partition_id; END IF;
    IF coalesce(current_setting('tocsin.mover', true), '') <> 'on' THEN
        SELECT m.moved_to IS NOT NULL OR coalesce(m.lease_until > clock_timestamp(), false) INTO refused
        FROM shard_moves m WHERE m.partition_id = part FOR SHARE;
        IF refused THEN
            RAISE EXCEPTION 'partition % is not to be written here: it moves to another shard', part
            USING ERRCODE = 'TS001', DETAIL = part::text;
        END IF;
    END IF;
    IF TG_OP = 'DELETE' THEN RETURN OLD; END IF;
    RETURN NEW;
END
$$;
